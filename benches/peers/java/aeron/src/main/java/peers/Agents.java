package peers;

import java.util.Arrays;
import org.agrona.concurrent.AgentInvoker;
import org.agrona.concurrent.IdleStrategy;

/** Agents that share a thread: their own between {@link #start} and {@link #stop}, otherwise the caller's. */
final class Agents {
    private final String name;
    private final IdleStrategy idle;
    private volatile AgentInvoker[] invokers = {};
    private volatile boolean running;
    private Thread thread;

    Agents(String name, IdleStrategy idle) {
        this.name = name;
        this.idle = idle;
    }

    void add(AgentInvoker invoker) {
        AgentInvoker[] more = Arrays.copyOf(invokers, invokers.length + 1);
        more[more.length - 1] = invoker;
        invokers = more;
    }

    /** Runs one duty cycle of each agent, and returns the amount of work. */
    int invoke() {
        int work = 0;
        for (AgentInvoker invoker : invokers) {
            if (!invoker.isStarted()) {
                invoker.start();
            }
            work += invoker.invoke();
        }
        return work;
    }

    void start() {
        running = true;
        thread = new Thread(() -> {
            while (running) {
                idle.idle(invoke());
            }
        }, name);
        thread.setDaemon(true);
        thread.start();
    }

    void stop() throws InterruptedException {
        running = false;
        if (thread != null) {
            thread.join();
        }
    }
}
