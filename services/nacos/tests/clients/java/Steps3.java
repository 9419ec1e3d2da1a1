import com.alibaba.nacos.api.NacosFactory;
import com.alibaba.nacos.api.config.listener.AbstractFuzzyWatchEventWatcher;
import com.alibaba.nacos.api.config.listener.ConfigFuzzyWatchChangeEvent;
import com.alibaba.nacos.api.lock.LockService;
import com.alibaba.nacos.api.lock.model.LockInstance;
import com.alibaba.nacos.api.naming.listener.FuzzyWatchChangeEvent;
import com.alibaba.nacos.api.naming.pojo.Instance;
import com.alibaba.nacos.client.lock.core.NLockFactory;
import java.util.List;
import java.util.Set;

/** The steps, and what the client 3.x adds: fuzzy watches, locks, batches, and persistent instances by gRPC. */
public class Steps3 extends Steps {
    private LockService locks;
    private LockInstance lock;

    public static void main(String[] args) {
        new Steps3().exitAfterRun(args);
    }

    @Override
    void beforeFailures() throws Exception {
        super.beforeFailures();
        Set<String> keys = configs.fuzzyWatchWithGroupKeys(name + "*", GROUP, new AbstractFuzzyWatchEventWatcher() {
            @Override
            public void onEvent(ConfigFuzzyWatchChangeEvent event) {
                seen.add(event.getChangedType() + " " + event.getDataId());
            }
        }).get();
        check(keys.equals(Set.of(name + ".properties+" + GROUP + "+public")), "the first matches: " + keys);
        int count = naming.fuzzyWatchWithServiceKeys(name + "*", GROUP, new com.alibaba.nacos.api.naming.listener.AbstractFuzzyWatchEventWatcher() {
            @Override
            public void onEvent(FuzzyWatchChangeEvent event) {
                seen.add(event.getChangeType() + " " + event.getServiceName());
            }
        }).get().getCount();
        check(count == 1, "the first services: " + count);

        naming.batchRegisterInstance(name + "-batch", GROUP, List.of(instance(1, true), instance(2, true)));
        naming.batchDeregisterInstance(name + "-batch", GROUP, List.of(instance(1, true)));
        List<Instance> rest = naming.getAllInstances(name + "-batch", false);
        check(rest.size() == 1 && rest.get(0).getPort() == 2, "the rest of a batch: " + rest);
        until("ADD_SERVICE " + name + "-batch");
        naming.registerInstance(name + "-kept", instance(1, false));
        check(!naming.getAllInstances(name + "-kept", false).get(0).isEphemeral(), "a persistent instance");
        naming.deregisterInstance(name + "-kept", instance(1, false));

        locks = NacosFactory.createLockService(options);
        lock = NLockFactory.getLock(name, 600_000L);
        check(locks.lock(lock) && !locks.lock(lock), "a lock is acquired once");
    }

    @Override
    String afterFailures() throws Exception {
        check(!locks.lock(lock) && locks.unLock(lock) && locks.lock(lock), "a lock outlasts the failures");
        until("ADD_SERVICE " + name + "-peer");
        check(configs.publishConfig(name + "-new", GROUP, "1"), "a new configuration");
        until("ADD_CONFIG " + name + "-new");
        String common = super.afterFailures();
        until("DELETE_CONFIG " + name + ".properties");
        return common + "; fuzzy watches, a lock, a batch, a persistent instance";
    }

    private static Instance instance(int port, boolean isEphemeral) {
        Instance instance = new Instance();
        instance.setIp("127.0.0.1");
        instance.setPort(port);
        instance.setEphemeral(isEphemeral);
        return instance;
    }
}
