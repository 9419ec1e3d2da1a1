package peers;

import io.aeron.Aeron;
import io.aeron.AeronVersion;
import io.aeron.Publication;
import io.aeron.cluster.client.AeronCluster;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.Locale;
import java.util.concurrent.TimeUnit;
import org.HdrHistogram.Histogram;
import org.agrona.CloseHelper;
import org.agrona.concurrent.IdleStrategy;
import org.agrona.concurrent.UnsafeBuffer;

/**
 * The load: one session that reaches the leader through shared memory, which is as near as Aeron comes to a caller in
 * the leader's process; or over UDP.
 *
 * <p>In a closed loop, a command counts if it ends within the window. In an open loop, it counts if it is planned within
 * the window, and its latency begins at its planned start.
 */
final class Client {
    /** How long after the end of the window an overdue command may still start. */
    private static final long GRACE_NS = TimeUnit.SECONDS.toNanos(1);
    private static final long TIMEOUT_NS = TimeUnit.SECONDS.toNanos(30);
    /**
     * ringraft's open loop sleeps for at least this long, unless an answer arrives. This one sends nothing for as long,
     * but has to go on polling: no answer would wake its thread, which may also run agents.
     */
    private static final long SHORTEST_SLEEP_NS = TimeUnit.MICROSECONDS.toNanos(100);

    private final Members members;
    private final Aeron aeron;
    private final AeronCluster cluster;
    private final IdleStrategy idle;
    private final UnsafeBuffer command;
    private int inflight;
    private final Histogram latency = new Histogram(1, 600_000_000_000L, 3);
    /** Start times, as a ring: a session is answered in order. */
    private final long[] startedAt;
    private final int mask;
    private long sent;
    private long answered;
    private long unsent;
    /** The arrival time of the answers that are being read, or 0. */
    private long arrivedAt;
    private boolean misordered;

    Client(Options options, Members members) {
        this.members = members;
        idle = options.newIdleStrategy();
        startedAt = new long[Integer.highestOneBit(2 * options.number("inflight") - 1)];
        mask = startedAt.length - 1;
        command = new UnsafeBuffer(ByteBuffer.allocateDirect(options.number("payload")));
        command.setMemory(0, command.capacity(), (byte) 0x5a);
        aeron = Aeron.connect(new Aeron.Context()
                .aeronDirectoryName(members.clientDirectory())
                .errorHandler(members::onError));
        boolean udp = options.clientUsesUdp();
        cluster = AeronCluster.connect(new AeronCluster.Context()
                .aeron(aeron)
                .isIngressExclusive(true)
                .ingressChannel(udp ? "aeron:udp?term-length=16m" : "aeron:ipc")
                .ingressEndpoints(udp ? members.leaderIngress() : null)
                .egressChannel(udp ? Members.ANY_PORT : "aeron:ipc")
                .messageTimeoutNs(TIMEOUT_NS)
                .egressListener((session, time, buffer, offset, length, header) -> onAnswer(buffer.getLong(offset))));
    }

    /** Warms up, measures, and returns the report. */
    String measure(Options options) throws IOException {
        inflight = Math.min(options.number("inflight"), startedAt.length);
        int rate = options.number("rate");
        Ticks ticks = Ticks.read();
        // The window has its own schedule, so it inherits no overdue commands from the warm-up.
        run(rate, options.nanos("warm"), 0);
        long compileMs = compileMs();
        double cpu = cpuSeconds();
        latency.reset();
        long start = System.nanoTime();
        run(rate, options.nanos("seconds"), GRACE_NS);
        double took = Math.max(System.nanoTime() - start, options.nanos("seconds")) / 1e9;
        cpu = cpuSeconds() - cpu;
        long done = latency.getTotalCount();
        if (done == 0) {
            throw new IllegalStateException("no command succeeded");
        }
        if (misordered) {
            throw new IllegalStateException("an answer was lost, repeated or out of order");
        }
        return String.format(
                Locale.ROOT,
                "{\"ops_per_s\": %.1f, \"p50_us\": %.1f, \"p99_us\": %.1f, \"p999_us\": %.1f, \"cpu_s_per_1k_ops\": %.6f, "
                        + "\"failed\": 0, \"rate\": %d, \"unsent\": %d, \"errors\": %d, \"compile_ms\": %d, "
                        + "\"stolen_share\": %.4f, \"version\": \"%s\"}",
                done / took,
                latency.getValueAtPercentile(50) / 1e3,
                latency.getValueAtPercentile(99) / 1e3,
                latency.getValueAtPercentile(99.9) / 1e3,
                cpu / done * 1e3,
                rate,
                unsent,
                members.errors.get(),
                compileMs() - compileMs,
                Ticks.read().stolenShareSince(ticks),
                AeronVersion.VERSION);
    }

    /** Waits for the commands in flight. */
    void finish() {
        long deadline = System.nanoTime() + TIMEOUT_NS;
        while (answered < sent) {
            if (System.nanoTime() > deadline) {
                throw new IllegalStateException((sent - answered) + " commands have no answer after 30 s");
            }
            poll(0);
        }
    }

    void close() {
        CloseHelper.closeAll(cluster, aeron);
    }

    private void run(int rate, long lengthNs, long graceNs) throws IOException {
        if (rate == 0) {
            long start = System.nanoTime();
            for (long now = start; now < start + lengthNs; now = System.nanoTime()) {
                poll(fill(now));
            }
            return;
        }
        try (TimerSlack slack = TimerSlack.remove()) {
            runAtRate(rate, lengthNs, graceNs);
        }
    }

    private void runAtRate(int rate, long lengthNs, long graceNs) {
        long start = System.nanoTime();
        long first = sent;
        long count = (long) (lengthNs / 1e9 * rate);
        double intervalNs = 1e9 / rate;
        long wakeAt = start;
        long answersSeen = answered;
        for (long now = start; sent - first < count && now < start + lengthNs + graceNs; now = System.nanoTime()) {
            int work = 0;
            if (now >= wakeAt || answered > answersSeen) {
                answersSeen = answered;
                work = sendDue(now, start, intervalNs, first, count);
                long next = start + (long) ((sent - first) * intervalNs);
                wakeAt = next <= now ? now : Math.max(next, now + SHORTEST_SLEEP_NS);
            }
            poll(work);
        }
        unsent = count - (sent - first);
        finish();
    }

    private int fill(long now) {
        int work = 0;
        while (send(now)) {
            work++;
        }
        return work;
    }

    private int sendDue(long now, long start, double intervalNs, long first, long count) {
        int work = 0;
        while (sent - first < count) {
            long planned = start + (long) ((sent - first) * intervalNs);
            if (planned > now || !send(planned)) {
                break;
            }
            work++;
        }
        return work;
    }

    /** Returns false if the limit of commands in flight is reached, or the leader exerts back pressure. */
    private boolean send(long since) {
        if (sent - answered == inflight) {
            return false;
        }
        long position = cluster.offer(command, 0, command.capacity());
        if (position == Publication.CLOSED || position == Publication.MAX_POSITION_EXCEEDED) {
            throw new IllegalStateException("the session has ended");
        }
        if (position < 0) {
            return false;
        }
        startedAt[(int) sent++ & mask] = since;
        return true;
    }

    private void poll(int work) {
        work += members.invoke();
        arrivedAt = 0;
        for (int polled; (polled = cluster.pollEgress()) > 0; ) {
            work += polled;
        }
        idle.idle(work);
    }

    private void onAnswer(long count) {
        // As in ringraft's load, the clock is read once for the answers that arrive together.
        if (arrivedAt == 0) {
            arrivedAt = System.nanoTime();
        }
        latency.recordValue(Math.max(1, arrivedAt - startedAt[(int) answered & mask]));
        misordered |= count != ++answered;
    }

    /** The clock ticks of all cores so far, and those that the hypervisor took. */
    private record Ticks(long all, long stolen) {
        static Ticks read() throws IOException {
            String[] fields = Files.readAllLines(Path.of("/proc/stat")).get(0).split(" +");
            return new Ticks(Arrays.stream(fields, 1, 9).mapToLong(Long::parseLong).sum(), Long.parseLong(fields[8]));
        }

        double stolenShareSince(Ticks before) {
            return (double) (stolen - before.stolen) / Math.max(1, all - before.all);
        }
    }

    private static long compileMs() {
        return ManagementFactory.getCompilationMXBean().getTotalCompilationTime();
    }

    private static double cpuSeconds() throws IOException {
        String stat = Files.readString(Path.of("/proc/self/stat"));
        // User and system time are the 12th and 13th field after the name.
        String[] fields = stat.substring(stat.lastIndexOf(')') + 2).split(" ");
        return (Long.parseLong(fields[11]) + Long.parseLong(fields[12])) / 100.0;
    }
}
