package peers;

import io.aeron.archive.Archive;
import io.aeron.archive.ArchiveThreadingMode;
import io.aeron.archive.client.AeronArchive;
import io.aeron.cluster.ConsensusModule;
import io.aeron.cluster.service.ClusteredServiceContainer;
import io.aeron.driver.MediaDriver;
import io.aeron.driver.ThreadingMode;
import java.io.File;
import java.io.IOException;
import java.net.BindException;
import java.net.DatagramSocket;
import java.net.InetAddress;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.agrona.CloseHelper;
import org.agrona.concurrent.NoOpLock;
import org.agrona.concurrent.SleepingIdleStrategy;

/** Three members of a new Aeron Cluster in this process, over UDP on loopback. The first is the appointed leader. */
final class Members {
    private static final int COUNT = 3;
    private static final int LEADER = 0;
    private static final String HOST = "127.0.0.1";
    static final String ANY_PORT = "aeron:udp?endpoint=" + HOST + ":0";
    private static final String LOCAL = "aeron:ipc?term-length=64k";
    // Ingress, consensus, log, catch-up, archive.
    private static final int PORTS_EACH = 5;
    private static final int FIRST_PORT = 20_000;
    private static final int LAST_PORT = 30_000;

    /** Errors and warnings that Aeron has reported. */
    final AtomicInteger errors = new AtomicInteger();

    private final Options options;
    private final File memory;
    private final int[] ports = freePorts(PORTS_EACH * COUNT);
    private final boolean invoked;
    private final boolean inline;
    // Two threads at first, because a consensus module waits for its media driver while it starts.
    private final Agents driverAgents;
    private final Agents moduleAgents;
    private final List<MediaDriver> drivers = new ArrayList<>();
    private final List<Archive> archives = new ArrayList<>();
    private final List<ClusteredServiceContainer> services = new ArrayList<>();
    private final List<ConsensusModule> modules = new ArrayList<>();
    private volatile boolean closing;

    /** Starts the members, and waits for the leader. Their buffers go to {@code memory}, their logs to {@code --data}. */
    Members(Options options, File memory) throws Exception {
        this.options = options;
        this.memory = memory;
        invoked = !options.threads().equals("shared");
        inline = options.threads().equals("inline");
        driverAgents = new Agents("drivers", options.newIdleStrategy());
        moduleAgents = new Agents("consensus", options.newIdleStrategy());
        if (invoked) {
            driverAgents.start();
            moduleAgents.start();
        }
        Counter leader = new Counter();
        for (int id = 0; id < COUNT; id++) {
            launchDriver(id);
            launchArchive(id);
            // The service comes first, because a consensus module waits for it.
            launchService(id, id == LEADER ? leader : new Counter());
            launchModule(id);
        }
        if (options.clientUsesUdp()) {
            launchDriver(COUNT);
        }
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(60);
        while (!leader.leads) {
            if (System.nanoTime() > deadline) {
                throw new IllegalStateException("no leader after 60 s");
            }
            Thread.sleep(10);
        }
    }

    /** The directory through which the client reaches its media driver. */
    String clientDirectory() {
        return aeronDirectory(options.clientUsesUdp() ? COUNT : LEADER);
    }

    /** The leader's address for clients, as a list of ingress endpoints. */
    String leaderIngress() {
        return LEADER + "=" + HOST + ":" + ports[PORTS_EACH * LEADER];
    }

    /** With {@code --threads inline}, leaves the agents to the caller of {@link #invoke}. */
    void beginLoad() throws InterruptedException {
        options.isAtRest = false;
        if (inline) {
            moduleAgents.stop();
            driverAgents.stop();
        }
    }

    /** Runs the agents that belong to the load's thread, and returns the amount of work. */
    int invoke() {
        return inline ? moduleAgents.invoke() + driverAgents.invoke() : 0;
    }

    void endLoad() {
        options.isAtRest = true;
        if (inline) {
            driverAgents.start();
            moduleAgents.start();
        }
    }

    void beginClose() {
        // Each member complains when another one closes.
        closing = true;
        options.isAtRest = false;
    }

    void close() throws InterruptedException {
        moduleAgents.stop();
        CloseHelper.closeAll(modules);
        CloseHelper.closeAll(services);
        CloseHelper.closeAll(archives);
        driverAgents.stop();
        CloseHelper.closeAll(drivers);
    }

    void onError(Throwable error) {
        if (!closing && errors.incrementAndGet() <= 5) {
            System.err.println("aeron: " + error);
        }
    }

    private void launchDriver(int id) {
        int mtu = Math.min(options.number("mtu"), 8192);
        MediaDriver driver = MediaDriver.launch(new MediaDriver.Context()
                .aeronDirectoryName(aeronDirectory(id))
                .threadingMode(invoked ? ThreadingMode.INVOKER : ThreadingMode.SHARED)
                .sharedIdleStrategy(options.newIdleStrategy())
                .termBufferSparseFile(false)
                .publicationTermBufferLength(16 << 20)
                .ipcTermBufferLength(16 << 20)
                .mtuLength(mtu)
                .ipcMtuLength(mtu)
                .initialWindowLength(options.number("window"))
                .socketRcvbufLength(options.number("window"))
                .socketSndbufLength(options.number("window"))
                .errorHandler(this::onError));
        drivers.add(driver);
        if (invoked) {
            driverAgents.add(driver.sharedAgentInvoker());
        }
    }

    private void launchArchive(int id) {
        archives.add(Archive.launch(new Archive.Context()
                .aeronDirectoryName(aeronDirectory(id))
                .archiveDir(dataDirectory(id, "archive"))
                .markFileDir(new File(memory, "archive-" + id))
                .controlChannel("aeron:udp?endpoint=" + HOST + ":" + ports[PORTS_EACH * id + 4])
                .localControlChannel(LOCAL)
                .replicationChannel(ANY_PORT)
                .archiveClientContext(new AeronArchive.Context().controlResponseChannel(ANY_PORT))
                .recordingEventsEnabled(false)
                .threadingMode(ArchiveThreadingMode.SHARED)
                .idleStrategySupplier(options::newIdleStrategy)
                // A flush follows each block, and the default of 1 MiB holds less than is in flight.
                .fileIoMaxLength(8 << 20)
                .fileSyncLevel(options.number("sync"))
                .catalogFileSyncLevel(options.number("sync"))
                .errorHandler(this::onError)));
    }

    private void launchService(int id, Counter counter) {
        // No reply waits for the service of a follower.
        boolean sleeps = inline && id != LEADER;
        services.add(ClusteredServiceContainer.launch(new ClusteredServiceContainer.Context()
                .aeronDirectoryName(aeronDirectory(id))
                .archiveContext(archiveClient(id))
                .clusterDir(dataDirectory(id, "cluster"))
                .clusteredService(counter)
                .logFragmentLimit(options.number("fragments"))
                .idleStrategySupplier(() -> sleeps ? new Resting(options, new SleepingIdleStrategy(1_000_000)) : options.newIdleStrategy())
                .errorHandler(this::onError)));
    }

    private void launchModule(int id) {
        ConsensusModule module = ConsensusModule.launch(new ConsensusModule.Context()
                .aeronDirectoryName(aeronDirectory(id))
                .clusterMemberId(id)
                .clusterMembers(memberList())
                .appointedLeaderId(LEADER)
                .clusterDir(dataDirectory(id, "cluster"))
                .archiveContext(archiveClient(id))
                .ingressChannel("aeron:udp?term-length=16m")
                .isIpcIngressAllowed(true)
                .logChannel("aeron:udp?term-length=16m|mtu=" + options.number("mtu"))
                .replicationChannel(ANY_PORT)
                .ingressFragmentLimit(options.number("fragments"))
                .fileSyncLevel(options.number("sync"))
                .sessionTimeoutNs(TimeUnit.SECONDS.toNanos(60))
                .idleStrategySupplier(options::newIdleStrategy)
                .useAgentInvoker(invoked)
                .errorHandler(this::onError));
        modules.add(module);
        if (invoked) {
            moduleAgents.add(module.conductorAgentInvoker());
        }
    }

    private AeronArchive.Context archiveClient(int id) {
        return new AeronArchive.Context()
                .lock(NoOpLock.INSTANCE)
                .controlRequestChannel(LOCAL)
                .controlResponseChannel(LOCAL)
                .aeronDirectoryName(aeronDirectory(id));
    }

    private String memberList() {
        StringBuilder list = new StringBuilder();
        for (int id = 0; id < COUNT; id++) {
            list.append(id);
            for (int port = 0; port < PORTS_EACH; port++) {
                list.append(',').append(HOST).append(':').append(ports[PORTS_EACH * id + port]);
            }
            list.append('|');
        }
        return list.toString();
    }

    private String aeronDirectory(int id) {
        return new File(memory, "node-" + id).getPath();
    }

    private File dataDirectory(int id, String part) {
        return new File(options.data(), "node-" + id + "/" + part);
    }

    /** Ports that are free now. They are below the kernel's own range, from which the endpoints with {@link #ANY_PORT} get theirs. */
    private static int[] freePorts(int count) throws IOException {
        int[] free = new int[count];
        int found = 0;
        for (int port = FIRST_PORT; found < count; port++) {
            try (DatagramSocket socket = new DatagramSocket(port, InetAddress.getByName(HOST))) {
                free[found++] = socket.getLocalPort();
            } catch (BindException taken) {
                if (port >= LAST_PORT) {
                    throw taken;
                }
            }
        }
        return free;
    }
}
