package peers;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.agrona.concurrent.BackoffIdleStrategy;
import org.agrona.concurrent.BusySpinIdleStrategy;
import org.agrona.concurrent.IdleStrategy;
import org.agrona.concurrent.SleepingIdleStrategy;
import org.agrona.concurrent.YieldingIdleStrategy;

/**
 * The options of one measurement, with their defaults.
 *
 * <pre>
 * --data DIR        an empty directory for the logs (required)
 * --inflight 1, --payload 16, --seconds 5, --warm 20
 * --rate 0          commands per second, as an open loop with at most --inflight in flight; 0 is a closed loop
 * --sync 1          of the archive, its catalog and the consensus module: 0 none (Aeron's default), 1 fdatasync, 2 fsync
 * --idle yield      yield, backoff (Aeron's default), park (the shortest sleep), sleep (250 microseconds), spin
 * --threads packed  shared: a thread each for a member's media driver, archive, consensus module and service
 *                   packed: one thread for all three media drivers, and one for all three consensus modules
 *                   inline: the load's thread runs those six, and the services of followers poll once a millisecond
 * --client ipc      ipc: through the leader's media driver; udp: through a fourth one, which runs like the others
 * --keep NAME       the cluster stays, at rest, and serves the next line with this name, of which only the load counts
 * --close NAME      ends that cluster, and measures nothing
 * --mtu 65504, --window 2097152, --fragments 1024
 *                   Aeron's defaults are 1408, 131072 and 50. Only the log's channel gets an MTU over 8192
 * </pre>
 */
final class Options {
    private final Map<String, String> values = new HashMap<>(Map.ofEntries(
            Map.entry("data", ""), Map.entry("inflight", "1"), Map.entry("payload", "16"),
            Map.entry("seconds", "5"), Map.entry("warm", "20"), Map.entry("rate", "0"), Map.entry("client", "ipc"),
            Map.entry("sync", "1"), Map.entry("idle", "yield"), Map.entry("threads", "packed"),
            Map.entry("mtu", "65504"), Map.entry("window", "2097152"), Map.entry("fragments", "1024"),
            Map.entry("keep", ""), Map.entry("close", "")));
    /** The agents of a kept cluster mostly sleep between its measurements. */
    volatile boolean isAtRest;

    Options(String[] args) {
        for (int i = 0; i < args.length; i += 2) {
            String name = args[i].replaceFirst("^--", "");
            if (!values.containsKey(name) || i + 1 == args.length) {
                throw new IllegalArgumentException("not --name value with a name of " + values.keySet() + ": " + args[i]);
            }
            values.put(name, args[i + 1]);
        }
        if (data().isEmpty()) {
            throw new IllegalArgumentException("--data: a directory is required");
        }
        if (number("inflight") < 1 || number("payload") < 1 || nanos("seconds") < 1 || number("rate") < 0) {
            throw new IllegalArgumentException("--inflight, --payload and --seconds must be more than 0, and --rate at least 0");
        }
    }

    String data() {
        return values.get("data");
    }

    String text(String name) {
        return values.get(name);
    }

    int number(String name) {
        return Integer.parseInt(values.get(name));
    }

    /** An option that is given in seconds. */
    long nanos(String name) {
        return (long) (Double.parseDouble(values.get(name)) * 1e9);
    }

    String threads() {
        return choice("threads", "shared", "packed", "inline");
    }

    boolean clientUsesUdp() {
        return choice("client", "ipc", "udp").equals("udp");
    }

    IdleStrategy newIdleStrategy() {
        return new Resting(this, switch (choice("idle", "yield", "backoff", "park", "sleep", "spin")) {
            case "yield" -> new YieldingIdleStrategy();
            case "backoff" -> new BackoffIdleStrategy();
            case "park" -> new SleepingIdleStrategy(1);
            case "sleep" -> new SleepingIdleStrategy(250_000);
            default -> new BusySpinIdleStrategy();
        });
    }

    private String choice(String name, String... allowed) {
        if (!List.of(allowed).contains(values.get(name))) {
            throw new IllegalArgumentException("--" + name + " " + values.get(name) + ": not among " + List.of(allowed));
        }
        return values.get(name);
    }
}
