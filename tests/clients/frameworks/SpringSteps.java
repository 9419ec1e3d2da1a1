import io.lettuce.core.RedisURI;
import io.lettuce.core.resource.ClientResources;
import io.lettuce.core.resource.SocketAddressResolver;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.springframework.dao.DataAccessException;
import org.springframework.data.redis.connection.RedisConnection;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceClientConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.support.atomic.RedisAtomicLong;

/** Spring's `RedisAtomicLong` as a generator of ids: `SpringSteps HOST:PORT …`. */
final class SpringSteps {
    static void require(boolean holds, String what) {
        if (!holds) {
            throw new AssertionError(what);
        }
    }

    static String port(LettuceConnectionFactory factory) {
        try (RedisConnection connection = factory.getConnection()) {
            return connection.serverCommands().info("server").getProperty("tcp_port");
        }
    }

    public static void main(String[] nodes) throws Exception {
        AtomicInteger attempts = new AtomicInteger();
        SocketAddressResolver eachInTurn = new SocketAddressResolver() {
            @Override
            public SocketAddress resolve(RedisURI uri) {
                String[] parts = nodes[attempts.getAndIncrement() % nodes.length].split(":");
                return new InetSocketAddress(parts[0], Integer.parseInt(parts[1]));
            }
        };
        ClientResources resources = ClientResources.builder().socketAddressResolver(eachInTurn).build();
        LettuceConnectionFactory factory = new LettuceConnectionFactory(
                new RedisStandaloneConfiguration("127.0.0.1"),
                LettuceClientConfiguration.builder().clientResources(resources).build());
        factory.afterPropertiesSet();
        String first = port(factory);
        require(nodes[0].endsWith(":" + first), "the first server is the leader");

        RedisAtomicLong ids = new RedisAtomicLong("spring:ids", factory);
        require(ids.incrementAndGet() == 1, "a new counter begins with 0");
        require(new RedisAtomicLong("spring:ids", factory).get() == 1, "a second instance keeps the value");
        require(!ids.compareAndSet(0, 5) && ids.compareAndSet(1, 10), "compareAndSet");
        require(ids.expire(1, TimeUnit.HOURS), "expire");

        System.out.println("kill");
        long last = 10;
        int count = 0;
        boolean hasMoved = false;
        while (!hasMoved || count < 100) {
            try {
                long id = ids.incrementAndGet();
                require(id > last, id + " after " + last);
                last = id;
                count++;
                hasMoved = !port(factory).equals(first);
            } catch (DataAccessException error) {
                System.out.println("retry after " + error);
                Thread.sleep(50);
            }
        }
        require(ids.get() == last, "the value is the last id");
        require(ids.getExpire() > 3000 && ids.persist() && ids.getExpire() == -1, "the lifetime has lasted");
        System.out.println(count + " rising ids; now on port " + port(factory));
        factory.destroy();
        resources.shutdown();
    }
}
