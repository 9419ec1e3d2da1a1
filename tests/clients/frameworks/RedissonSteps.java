import java.time.Duration;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.RScript;
import org.redisson.api.RateType;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** Redisson's limiter needs hashes. It gets the server's refusal, and does not retry: `RedissonSteps HOST:PORT …`. */
final class RedissonSteps {
    static void requireRefusal(Future<?> script) throws Exception {
        try {
            throw new AssertionError("a script has returned " + script.get(10, TimeUnit.SECONDS));
        } catch (ExecutionException error) {
            if (!error.getMessage().contains("this server does not support HSETNX")) {
                throw error;
            }
        }
    }

    public static void main(String[] nodes) throws Exception {
        Config config = new Config();
        config.useSingleServer().setAddress("redis://" + nodes[0]);
        RedissonClient client = Redisson.create(config);
        try {
            if (client.getAtomicLong("redisson:ids").incrementAndGet() != 1) {
                throw new AssertionError("a new counter does not begin with 0");
            }
            long begin = System.nanoTime();
            requireRefusal(client.getRateLimiter("redisson:limit")
                    .trySetRateAsync(RateType.OVERALL, 5, Duration.ofSeconds(1)));
            long refusalMs = (System.nanoTime() - begin) / 1_000_000;
            Long one = client.getScript().eval(RScript.Mode.READ_ONLY, "return 1", RScript.ReturnType.LONG, List.of());
            if (one != 1) {
                throw new AssertionError("the script has returned " + one);
            }
            System.out.println("a script ran; the limiter was refused in " + refusalMs + " ms");
        } finally {
            client.shutdown();
        }
    }
}
