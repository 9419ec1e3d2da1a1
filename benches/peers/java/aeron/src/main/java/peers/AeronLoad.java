package peers;

import java.io.BufferedReader;
import java.io.File;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;
import java.util.Timer;
import java.util.TimerTask;
import org.agrona.IoUtil;

/**
 * Puts a new Aeron Cluster in this process under load, and prints one JSON object. {@link Options} lists the arguments.
 *
 * <p>Without arguments, it does so for each line of its standard input, which has the arguments with tabs between them.
 * The compiled code then serves all measurements, and nothing but the kept clusters runs between them.
 */
public final class AeronLoad {
    /** More than the logs grow by between two checks. */
    private static final long MIN_FREE_BYTES = 1L << 30;
    private static final long CHECK_INTERVAL_MS = 250;
    private static final Map<String, Cluster> KEPT = new HashMap<>();

    public static void main(String[] args) throws Exception {
        // Aeron's buffers between threads belong in memory. Only the archive is on the disk.
        File memory = Files.createTempDirectory(Path.of("/dev/shm"), "aeron-peer-").toFile();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> IoUtil.delete(memory, true)));
        try {
            if (args.length > 0) {
                measure(new Options(args), memory);
            } else {
                BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
                for (String line; (line = input.readLine()) != null; ) {
                    measure(new Options(line.split("\t")), memory);
                }
            }
        } catch (Throwable error) {
            System.err.println(error);
            System.exit(1);
        }
        System.exit(0);
    }

    private static void measure(Options options, File memory) throws Exception {
        if (!options.text("close").isEmpty()) {
            KEPT.remove(options.text("close")).close();
            System.out.println("{}");
            return;
        }
        String name = options.text("keep");
        Cluster cluster = KEPT.containsKey(name) ? KEPT.get(name) : Cluster.start(options, new File(memory, "cluster-" + name));
        Timer watch = watchFreeSpace(new File(options.data(), "node-0"));
        cluster.members.beginLoad();
        String report = cluster.client.measure(options);
        cluster.client.finish();
        watch.cancel();
        cluster.members.endLoad();
        if (name.isEmpty()) {
            cluster.close();
        } else {
            KEPT.put(name, cluster);
        }
        System.out.println(report);
    }

    private record Cluster(Members members, Client client, File buffers) {
        static Cluster start(Options options, File buffers) throws Exception {
            Members members = new Members(options, buffers);
            Client client = new Client(options, members);
            // The garbage of the start is not collected during the measurement.
            System.gc();
            return new Cluster(members, client, buffers);
        }

        void close() throws InterruptedException {
            members.beginClose();
            client.close();
            members.close();
            IoUtil.delete(buffers, false);
        }
    }

    /** Exits before the disk is full, because the logs are never shortened. */
    private static Timer watchFreeSpace(File directory) {
        Timer timer = new Timer("free-space", true);
        timer.schedule(new TimerTask() {
            @Override
            public void run() {
                if (directory.getUsableSpace() < MIN_FREE_BYTES) {
                    System.err.println(directory + " has less than 1 GiB free: free some space, or shorten the rounds");
                    System.exit(1);
                }
            }
        }, 0, CHECK_INTERVAL_MS);
        return timer;
    }
}
