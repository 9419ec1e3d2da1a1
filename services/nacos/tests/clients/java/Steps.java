import com.alibaba.nacos.api.NacosFactory;
import com.alibaba.nacos.api.config.ConfigService;
import com.alibaba.nacos.api.config.listener.AbstractListener;
import com.alibaba.nacos.api.naming.NamingService;
import com.alibaba.nacos.api.naming.listener.NamingEvent;
import com.alibaba.nacos.api.naming.pojo.Instance;
import com.alibaba.nacos.client.config.utils.SnapShotSwitch;
import com.alibaba.nacos.common.utils.MD5Utils;
import java.util.Properties;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** Nacos's client for Java, from 2.0 on: `Steps SERVERS NAME`. failover.py explains the steps. */
public class Steps {
    static final String GROUP = "DEFAULT_GROUP";

    final Properties options = new Properties();
    /** What the client was told of. */
    final Set<String> seen = ConcurrentHashMap.newKeySet();
    String name;
    ConfigService configs;
    NamingService naming;

    public static void main(String[] args) {
        new Steps().exitAfterRun(args);
    }

    void exitAfterRun(String[] args) {
        try {
            System.out.println(run(args[0], args[1]));
            System.exit(0);
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    String run(String servers, String name) throws Exception {
        this.name = name;
        options.put("serverAddr", servers);
        if (System.getenv("NACOS_USERNAME") != null) {
            options.put("username", System.getenv("NACOS_USERNAME"));
            options.put("password", System.getenv("NACOS_PASSWORD"));
        }
        // Otherwise a failed read would give the copy on disk.
        SnapShotSwitch.setIsSnapShot(false);
        configs = NacosFactory.createConfigService(options);
        naming = NacosFactory.createNamingService(options);
        beforeFailures();
        System.out.println("kill");
        until("step=2");
        until("port 2");
        return afterFailures();
    }

    void beforeFailures() throws Exception {
        check(configs.getConfig("missing", GROUP, 10_000) == null, "a missing configuration");
        String first = configs.getConfigAndSignListener(name + ".properties", GROUP, 10_000, new AbstractListener() {
            @Override
            public void receiveConfigInfo(String content) {
                seen.add(String.valueOf(content));
            }
        });
        check("step=0".equals(first), "the first content");
        check(publish("step=1", "step=0"), "a publication with the right digest");
        check(!publish("lost", "step=0"), "a publication with an old digest");
        until("step=1");
        naming.registerInstance(name, "127.0.0.1", 1);
        check(naming.getAllInstances(name, false).size() == 1, "its own instance");
        check(naming.getServicesOfServer(1, 100).getData().contains(name), "the list of services");
        naming.subscribe(name + "-peer", event -> {
            for (Instance instance : ((NamingEvent) event).getInstances()) {
                seen.add("port " + instance.getPort());
            }
        });
    }

    String afterFailures() throws Exception {
        check(publish("step=3", "step=2"), "a publication after the failures");
        check(configs.removeConfig(name + ".properties", GROUP), "a removal");
        until("null");
        return "published with CAS, listened, registered, subscribed";
    }

    boolean publish(String content, String after) throws Exception {
        return configs.publishConfigCas(name + ".properties", GROUP, content, MD5Utils.md5Hex(after, "UTF-8"));
    }

    void until(String wanted) throws InterruptedException {
        while (!seen.contains(wanted)) {
            Thread.sleep(50);
        }
    }

    static void check(boolean holds, String what) {
        if (!holds) {
            throw new AssertionError(what);
        }
    }
}
