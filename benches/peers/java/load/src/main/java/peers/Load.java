package peers;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import org.HdrHistogram.ConcurrentHistogram;

/**
 * Keeps a number of operations in flight for a while, and prints the result like every driver here:
 * one JSON object on one line.
 *
 * <p>One thread starts the operations; their completions may come from any thread. An operation
 * counts if it ends within the measured window and succeeds. CPU time is that of this process and
 * of those named by {@code --cpu-of}, from the start to the end of the window.
 *
 * <p>With {@code --rate} the loop is open: operations start at that rate, with at most {@code
 * --inflight} in flight. Each counts if it is planned within the window, from its planned start.
 */
public final class Load {
    /** How long after the end of the window an overdue operation may still start. */
    private static final long GRACE_NS = 1_000_000_000L;
    /** Keeps the load from waking for each operation of a high rate, as in ringraft's. */
    private static final long SHORTEST_SLEEP_NS = 100_000;

    public final int inflight;
    public final int payload;
    public final double seconds;
    public final double warm;
    private final long rate;
    private final Map<String, String> options = new HashMap<>();
    private final List<Long> cpuOf = new ArrayList<>();

    private final ConcurrentHistogram latency = new ConcurrentHistogram(1, 60_000_000_000L, 3);
    private final AtomicLong failed = new AtomicLong();
    private final Semaphore free;
    private volatile boolean measuring;
    private volatile boolean stopping;

    /** The options, {@code --name value} pairs. Those of the load have defaults. */
    public Load(String[] args) {
        for (int i = 0; i < args.length; i += 2) {
            if (!args[i].startsWith("--") || i + 1 == args.length) {
                throw new IllegalArgumentException("not --name value: " + args[i]);
            }
            options.put(args[i].substring(2), args[i + 1]);
        }
        inflight = Integer.parseInt(options.getOrDefault("inflight", "1"));
        payload = Integer.parseInt(options.getOrDefault("payload", "16"));
        rate = Long.parseLong(options.getOrDefault("rate", "0"));
        if (rate < 0) {
            throw new IllegalArgumentException("--rate must not be negative");
        }
        seconds = Double.parseDouble(options.getOrDefault("seconds", "5"));
        // A virtual machine compiles at run time. If nodes and load share two cores, 5 s are not
        // enough: ZooKeeper was 2.6 times as fast after 25 s.
        warm = Double.parseDouble(options.getOrDefault("warm", "20"));
        for (String pid : options.getOrDefault("cpu-of", "").split(",")) {
            if (!pid.isEmpty()) {
                cpuOf.add(Long.parseLong(pid));
            }
        }
        free = new Semaphore(inflight);
    }

    public String required(String name) {
        String value = options.get(name);
        if (value == null) {
            throw new IllegalArgumentException("--" + name + " is missing");
        }
        return value;
    }

    /** An operation in flight. */
    public final class Operation {
        private final long since;
        private final boolean plannedInWindow;

        private Operation(long since, boolean plannedInWindow) {
            this.since = since;
            this.plannedInWindow = plannedInWindow;
        }

        public void succeeded() {
            if (measuring || plannedInWindow) {
                latency.recordValue(System.nanoTime() - since);
            }
            free.release();
        }

        public void failed() {
            if (rate == 0 || plannedInWindow) {
                failed.incrementAndGet();
            }
            free.release();
        }
    }

    /** Calls {@code start} with a new operation while fewer than {@code inflight} are in flight. */
    public void run(String version, Consumer<Operation> start) throws Exception {
        if (rate > 0) {
            try (TimerSlack slack = TimerSlack.remove()) {
                runAtRate(version, start);
            }
            return;
        }
        Thread window = new Thread(() -> window(version));
        window.start();
        while (!stopping) {
            free.acquire();
            start.accept(new Operation(System.nanoTime(), false));
        }
        free.acquire(inflight);
        window.join();
    }

    private void runAtRate(String version, Consumer<Operation> start) throws InterruptedException {
        // The window has its own schedule, so it inherits no overdue operations from the warm-up.
        offer(warm, false, start);
        double cpu = cpuSeconds();
        long begun = System.nanoTime();
        long unsent = offer(seconds, true, start);
        free.acquire(inflight);
        double took = Math.max((System.nanoTime() - begun) / 1e9, seconds);
        report(version, took, cpuSeconds() - cpu, unsent);
    }

    /** Starts each operation of a period when it is due. Returns the number of those that never started. */
    private long offer(double length, boolean measured, Consumer<Operation> start) throws InterruptedException {
        long begun = System.nanoTime();
        long limit = begun + (long) (length * 1e9) + (measured ? GRACE_NS : 0);
        long count = (long) (length * rate);
        for (long i = 0; i < count; i++) {
            long planned = begun + (long) (i * 1e9 / rate);
            long now;
            while ((now = System.nanoTime()) < planned) {
                LockSupport.parkNanos(Math.max(planned - now, SHORTEST_SLEEP_NS));
            }
            if (now > limit || !free.tryAcquire(limit - now, TimeUnit.NANOSECONDS)) {
                return count - i;
            }
            start.accept(new Operation(planned, measured));
        }
        return 0;
    }

    private void window(String version) {
        sleep(warm);
        failed.set(0);
        double cpu = cpuSeconds();
        long start = System.nanoTime();
        measuring = true;
        sleep(seconds);
        measuring = false;
        double took = (System.nanoTime() - start) / 1e9;
        cpu = cpuSeconds() - cpu;
        stopping = true;
        report(version, took, cpu, 0);
    }

    private void report(String version, double took, double cpu, long unsent) {
        long done = latency.getTotalCount();
        if (done == 0 && rate > 0) {
            // An overloaded system may answer nothing, which is a result too.
            System.out.printf(
                    Locale.ROOT,
                    "{\"ops_per_s\": 0, \"failed\": %d, \"rate\": %d, \"unsent\": %d, \"version\": \"%s\"}%n",
                    failed.get(),
                    rate,
                    unsent,
                    version);
            return;
        }
        if (done == 0) {
            System.err.println("no operation succeeded; " + failed.get() + " failed");
            System.exit(1);
        }
        System.out.printf(
                Locale.ROOT,
                "{\"ops_per_s\": %.1f, \"p50_us\": %.1f, \"p99_us\": %.1f, \"p999_us\": %.1f, "
                        + "\"cpu_s_per_1k_ops\": %.6f, \"failed\": %d, \"rate\": %d, \"unsent\": %d, "
                        + "\"version\": \"%s\"}%n",
                done / took,
                latency.getValueAtPercentile(50) / 1e3,
                latency.getValueAtPercentile(99) / 1e3,
                latency.getValueAtPercentile(99.9) / 1e3,
                cpu / done * 1e3,
                failed.get(),
                rate,
                unsent,
                version);
    }

    private static void sleep(double seconds) {
        long end = System.nanoTime() + (long) (seconds * 1e9);
        for (long left; (left = end - System.nanoTime()) > 0; ) {
            LockSupport.parkNanos(left);
        }
    }

    private double cpuSeconds() {
        double total = 0;
        List<Long> all = new ArrayList<>(cpuOf);
        all.add(ProcessHandle.current().pid());
        for (long pid : all) {
            try {
                String stat = Files.readString(Path.of("/proc/" + pid + "/stat"));
                // The name in brackets may contain spaces. User and system time are the 12th and
                // 13th field after it.
                String[] fields = stat.substring(stat.lastIndexOf(')') + 2).split(" ");
                total += (Long.parseLong(fields[11]) + Long.parseLong(fields[12])) / 100.0;
            } catch (IOException e) {
                throw new IllegalStateException("the CPU time of process " + pid, e);
            }
        }
        return total;
    }
}
