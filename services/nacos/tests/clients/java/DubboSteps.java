import org.apache.dubbo.config.ApplicationConfig;
import org.apache.dubbo.config.ProtocolConfig;
import org.apache.dubbo.config.ReferenceConfig;
import org.apache.dubbo.config.RegistryConfig;
import org.apache.dubbo.config.ServiceConfig;
import org.apache.dubbo.config.bootstrap.DubboBootstrap;
import org.apache.dubbo.rpc.model.FrameworkModel;

/**
 * A provider and consumers of Dubbo that find each other through Nacos: `DubboSteps SERVERS NAME`. failover.py explains the steps.
 * Nacos is their registry, their configuration centre and their metadata centre.
 */
public class DubboSteps {
    public interface Greeter {
        String greet(String name);
    }

    public static void main(String[] args) {
        try {
            run(args[0], args[1]);
            Runtime.getRuntime().halt(0);
        } catch (Throwable error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    private static void run(String servers, String name) throws Exception {
        ServiceConfig<Greeter> service = new ServiceConfig<>();
        service.setInterface(Greeter.class);
        service.setRef(who -> "hello " + who);
        application(servers, name).protocol(new ProtocolConfig("dubbo", 20880)).service(service).start();
        call(servers, name + "-first");
        System.out.println("kill");
        System.in.read();
        call(servers, name + "-second");
        System.out.println("a new consumer has called the provider, before and after the failures");
    }

    private static void call(String servers, String name) {
        ReferenceConfig<Greeter> reference = new ReferenceConfig<>();
        reference.setInterface(Greeter.class);
        reference.setScope("remote");
        reference.setTimeout(20_000);
        application(servers, name).reference(reference).start();
        if (!reference.get().greet(name).equals("hello " + name)) {
            throw new AssertionError("another answer");
        }
    }

    private static DubboBootstrap application(String servers, String name) {
        String address = "nacos://" + servers.replaceFirst(",", "?backup=");
        if (System.getenv("NACOS_USERNAME") != null) {
            address += "&username=" + System.getenv("NACOS_USERNAME") + "&password=" + System.getenv("NACOS_PASSWORD");
        }
        ApplicationConfig application = new ApplicationConfig(name);
        application.setQosEnable(false);
        return DubboBootstrap.newInstance(new FrameworkModel()).application(application).registry(new RegistryConfig(address));
    }
}
