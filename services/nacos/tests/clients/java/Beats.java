import com.alibaba.nacos.api.NacosFactory;
import com.alibaba.nacos.api.naming.NamingService;
import com.alibaba.nacos.api.naming.pojo.Instance;
import java.util.Properties;

/**
 * Nacos's client 1.x for Java: `Beats SERVER…`. One thread sends the beats of 100 instances, which
 * have several intervals and timeouts. All have to stay healthy, also when the leader is killed.
 */
public class Beats {
    static final int INSTANCES = 100;
    /** Each an interval and a timeout, in milliseconds. */
    static final int[][] TIMES = {{1000, 2000}, {1000, 3000}, {2000, 5000}, {5000, 10_000}, {5000, 15_000}};
    /** Outlasts the longest timeout. */
    static final long WATCH_MS = 20_000;

    public static void main(String[] servers) {
        try {
            run(servers);
            System.exit(0);
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    static void run(String[] servers) throws Exception {
        System.setProperty("user.home", System.getenv("HOME"));
        Properties options = new Properties();
        options.put("serverAddr", String.join(",", servers));
        // The default on up to three cores.
        options.put("namingClientBeatThreadCount", "1");
        if (System.getenv("NACOS_USERNAME") != null) {
            options.put("username", System.getenv("NACOS_USERNAME"));
            options.put("password", System.getenv("NACOS_PASSWORD"));
        }
        NamingService naming = NacosFactory.createNamingService(options);
        for (int port = 1; port <= INSTANCES; port++) {
            int[] times = TIMES[port % TIMES.length];
            Instance instance = new Instance();
            instance.setIp("127.0.0.1");
            instance.setPort(port);
            instance.addMetadata("preserved.heart.beat.interval", String.valueOf(times[0]));
            instance.addMetadata("preserved.heart.beat.timeout", String.valueOf(times[1]));
            naming.registerInstance("beats", instance);
        }
        watch(naming);
        System.out.println("kill");
        watch(naming);
        System.out.println(INSTANCES + " instances stayed healthy");
    }

    static void watch(NamingService naming) throws Exception {
        long end = System.currentTimeMillis() + WATCH_MS;
        while (System.currentTimeMillis() < end) {
            Thread.sleep(500);
            int healthy = naming.selectInstances("beats", true, false).size();
            if (healthy != INSTANCES) {
                throw new AssertionError(healthy + " of " + INSTANCES + " instances are healthy");
            }
        }
    }
}
