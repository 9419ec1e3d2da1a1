package load

import (
	"encoding/json"
	"fmt"
	"maps"
	"runtime"
	"sync"
	"syscall"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// grace is how long after the end of the window an overdue operation may still start.
const grace = time.Second

// shortestSleep keeps the load from waking for each operation of a high rate, as in ringraft's.
const shortestSleep = 100 * time.Microsecond

// planned is an operation of the open loop.
type planned struct {
	at       time.Time
	number   int
	measured bool
}

// tally holds the outcomes of the measured operations.
type tally struct {
	sync.Mutex
	latency *hdrhistogram.Histogram
	failed  int64
	failure string
}

// runAtRate is the open loop: it starts operations at a fixed rate, and measures each from its
// planned start. An operation that finds all workers busy waits, and that time counts.
func runAtRate(options *Options, facts map[string]any, op func(worker int) error) {
	outcomes := tally{latency: hdrhistogram.New(1, 600_000_000, 3)}
	due := make(chan planned)
	var workers sync.WaitGroup
	for range options.Inflight {
		workers.Add(1)
		go func() {
			defer workers.Done()
			for operation := range due {
				if err := op(operation.number % options.Inflight); operation.measured {
					outcomes.record(time.Since(operation.at), err)
				}
			}
		}()
	}
	removeTimerSlack()
	// The window has its own schedule, so it inherits no overdue operations from the warm-up.
	offer(due, options, seconds(options.Warm), false)
	cpu := cpuSeconds(options.CPUOf)
	start := time.Now()
	unsent := offer(due, options, seconds(options.Seconds), true)
	close(due)
	workers.Wait()
	took := max(time.Since(start).Seconds(), options.Seconds)
	cpu = cpuSeconds(options.CPUOf) - cpu

	done := float64(outcomes.latency.TotalCount())
	report := map[string]any{"rate": options.Rate, "ops_per_s": done / took, "failed": outcomes.failed, "unsent": unsent}
	// An overloaded system may answer nothing, which is a result too.
	if done > 0 {
		report["p50_us"] = outcomes.latency.ValueAtQuantile(50)
		report["p99_us"] = outcomes.latency.ValueAtQuantile(99)
		report["p999_us"] = outcomes.latency.ValueAtQuantile(99.9)
		report["cpu_s_per_1k_ops"] = cpu / done * 1e3
	}
	if outcomes.failed > 0 {
		report["failure"] = outcomes.failure
	}
	maps.Copy(report, facts)
	line, err := json.Marshal(report)
	if err != nil {
		Fail("the report: %v", err)
	}
	fmt.Println(string(line))
}

// removeTimerSlack makes the sleeps of this goroutine end on time. Linux otherwise lets them last
// 50 µs longer, which would count as the system's latency.
func removeTimerSlack() {
	runtime.LockOSThread()
	if _, _, err := syscall.RawSyscall(syscall.SYS_PRCTL, syscall.PR_SET_TIMERSLACK, 1, 0); err != 0 {
		Fail("setting the timer slack: %v", err)
	}
}

// offer hands each operation of a period to a worker when it is due. It returns the number of
// operations that it never started.
func offer(due chan<- planned, options *Options, length time.Duration, measured bool) int {
	rate := float64(options.Rate)
	start := time.Now()
	limit := length
	if measured {
		limit += grace
	}
	count := int(length.Seconds() * rate)
	for i := range count {
		offset := seconds(float64(i-i%options.Burst) / rate)
		elapsed := time.Since(start)
		for ; elapsed < offset; elapsed = time.Since(start) {
			// In an idle process, time.Sleep rounds up to a millisecond. The loop repeats an interrupted
			// sleep.
			pause := syscall.NsecToTimespec(int64(max(offset-elapsed, shortestSleep)))
			_ = syscall.Nanosleep(&pause, nil)
		}
		if elapsed > limit {
			return count - i
		}
		due <- planned{start.Add(offset), i, measured}
	}
	return 0
}

func (t *tally) record(latency time.Duration, err error) {
	t.Lock()
	defer t.Unlock()
	if err != nil {
		t.failed++
		t.failure = err.Error()
		return
	}
	_ = t.latency.RecordValue(latency.Microseconds())
}
