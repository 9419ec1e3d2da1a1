import java.util.Map;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.cloud.context.config.annotation.RefreshScope;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;

/** An application of Spring Cloud Alibaba: `SpringSteps SERVERS NAME`. failover.py explains the steps. */
@EnableAutoConfiguration
public class SpringSteps {
    public static class Settings {
        @Value("${step}")
        private int step;

        public int step() {
            return step;
        }
    }

    @Bean
    @RefreshScope
    public Settings settings() {
        return new Settings();
    }

    public static void main(String[] args) throws InterruptedException {
        String name = args[1];
        Map.of(
                "spring.application.name", name,
                "spring.config.import", "nacos:" + name + ".properties",
                "spring.cloud.nacos.server-addr", args[0],
                "spring.cloud.nacos.username", System.getenv().getOrDefault("NACOS_USERNAME", ""),
                "spring.cloud.nacos.password", System.getenv().getOrDefault("NACOS_PASSWORD", ""),
                "spring.cloud.nacos.discovery.ip", "127.0.0.1",
                "server.address", "127.0.0.1",
                "server.port", "0").forEach(System::setProperty);
        ApplicationContext context = SpringApplication.run(SpringSteps.class);
        Settings settings = context.getBean(Settings.class);
        DiscoveryClient discovery = context.getBean(DiscoveryClient.class);
        if (settings.step() != 0 || !discovery.getInstances(name + "-peer").isEmpty()) {
            System.out.println("it does not begin with step 0 and without a peer");
            System.exit(1);
        }
        System.out.println("kill");
        while (settings.step() != 2 || discovery.getInstances(name + "-peer").isEmpty()) {
            Thread.sleep(100);
        }
        System.out.println("started from Nacos, registered, refreshed a bean, discovered a service");
        Runtime.getRuntime().halt(0);
    }
}
