package bench

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"runtime"
	"slices"
	"strings"
	"time"

	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/operator/workload"
)

// loadResult is the result of "bench keyspaces" and "bench etcd", as they print it in JSON.
// docs/reference/bench.md describes it. A tenant is one keyspace or etcd cluster under the load.
//
// The embedded benchRow has the count and the latencies of all requests. Requests divides them by
// kind, and Events has the times from a write until a watch has its event.
//
// A load runs at full speed, or is paced, which means that requests are due at a fixed rate. These
// fields are only for a paced load:
//   - Offered is that rate, over all tenants.
//   - Missed counts the requests that were never sent, because too many waited before them.
//   - Saturated says that the answers did not keep up with the rate.
//   - Lateness is how late this process noticed that a request was due. It is part of the
//     latencies.
//
// Servers has each server's use of CPU and memory, from its metrics. OwnCores is the CPU use of
// this process. Check says whether the keys and events that the load has read back were right.
type loadResult struct {
	Load        string  `json:"load"`
	Tenants     int     `json:"tenants"`
	Clients     int     `json:"clients"`
	Connections int     `json:"connections"`
	Keys        int     `json:"keys"`
	ValueBytes  int     `json:"value_bytes"`
	Watches     int     `json:"watches"`
	Seconds     float64 `json:"seconds"`
	benchRow
	Requests map[string]benchRow `json:"requests"`
	Events   benchRow            `json:"events,omitzero"`
	Errors   int64               `json:"errors"`
	Causes   map[string]int64    `json:"errors_by_cause"`

	Offered   float64  `json:"offered_per_second,omitzero"`
	Missed    int64    `json:"missed"`
	Saturated bool     `json:"saturated"`
	Lateness  benchRow `json:"lateness,omitzero"`

	Servers []serverUse `json:"servers,omitempty"`
	// Total is the sum over Servers. It is nil unless the metrics of every server could be read,
	// because a partial sum would be mistaken for the total.
	Total    *processUse `json:"servers_total,omitempty"`
	OwnCores float64     `json:"bench_cores"`
	Check    benchCheck  `json:"check"`
	Notes    []string    `json:"notes,omitempty"`
}

// benchRow has the count, rate and latencies of one row in the table of results.
type benchRow struct {
	Ops  int64   `json:"ops"`
	Rate float64 `json:"ops_per_second"`
	P50  float64 `json:"p50_ms"`
	P99  float64 `json:"p99_ms"`
	P999 float64 `json:"p999_ms"`
	Max  float64 `json:"max_ms"`
}

type serverUse struct {
	Server string `json:"server"`
	*processUse
	Error string `json:"error,omitempty"`
}

// processUse is what a server has used during the measurement. Cores is its CPU time divided by the
// duration, Memory its resident memory at the end, and PerOp its CPU microseconds per request.
type processUse struct {
	Cores  float64 `json:"cores"`
	Memory int64   `json:"memory_bytes"`
	PerOp  float64 `json:"cpu_us_per_op,omitzero"`
}

// The values of benchCheck.Verdict. A check is incomplete if an error kept it from finishing.
const (
	checkOK         = "ok"
	checkWrong      = "wrong"
	checkIncomplete = "incomplete"
)

// benchCheck is the result of verifying the data after the load. Keys and Events count what was
// verified.
type benchCheck struct {
	Verdict string `json:"verdict"`
	Keys    int64  `json:"keys"`
	Events  int64  `json:"events"`
}

func (c *benchCheck) run(ctx context.Context, load *workload.Load) error {
	checked, err := load.Check(ctx)
	*c = benchCheck{Verdict: checkOK, Keys: checked.Keys, Events: checked.Events}
	if errors.Is(err, workload.ErrWrong) {
		c.Verdict = checkWrong
	} else if err != nil {
		c.Verdict = checkIncomplete
	}
	return err
}

// summarize builds the result of a measurement. ownCPU is the CPU time that this process used
// during it.
func (b *loadRun) summarize(measured workload.Result, ownCPU time.Duration) *loadResult {
	seconds := max(measured.Took, time.Microsecond).Seconds()
	row := func(l workload.Latency) benchRow {
		return benchRow{
			Ops:  l.Count,
			Rate: toDecimals(float64(l.Count)/seconds, 2),
			P50:  ms(l.P50),
			P99:  ms(l.P99),
			P999: ms(l.P999),
			Max:  ms(l.Max),
		}
	}
	r := &loadResult{
		Load:        b.loadName,
		Tenants:     len(b.tenants),
		Clients:     b.Clients,
		Connections: b.Mix.Connections,
		Keys:        b.Mix.Keys,
		ValueBytes:  b.Mix.ValueBytes,
		Watches:     b.Mix.Watches,
		Seconds:     toDecimals(seconds, 3),
		benchRow:    row(measured.All),
		Requests:    map[string]benchRow{},
		Events:      row(measured.Events),
		Errors:      measured.Failed,
		Causes:      measured.Causes,
		Missed:      measured.Missed,
		Saturated:   measured.Saturated,
		Lateness:    row(measured.Lateness),
		OwnCores:    toDecimals(ownCPU.Seconds()/seconds, 3),
	}
	for kind, l := range measured.Kinds {
		r.Requests[kind.String()] = row(l)
	}

	if b.Paced {
		// Progress requests, by which a watch asks how far it has got, are left out because a
		// server need not answer them. The measured rate leaves them out too.
		r.Offered = toDecimals(b.Mix.Without(workload.Progress).Rate()*float64(r.Tenants), 3)
	}
	if r.OwnCores > 0.8*float64(runtime.GOMAXPROCS(0)) {
		b.addNote("this command used nearly all its CPUs, so the servers may be faster than measured")
	}
	b.addServers(r, seconds)
	return r
}

// addServers adds each server's CPU time and memory to r, and their total if all servers could be
// read. seconds is the duration of the measurement. A server's previous reading is from the start
// of the measurement, and its last reading from the end.
func (b *loadRun) addServers(r *loadResult, seconds float64) {
	use := func(cpuSeconds, residentBytes float64) *processUse {
		u := &processUse{Cores: toDecimals(cpuSeconds/seconds, 3), Memory: int64(residentBytes)}
		if r.Ops > 0 {
			u.PerOp = toDecimals(1e6*cpuSeconds/float64(r.Ops), 1)
		}
		return u
	}
	var cpuSeconds, residentBytes float64
	var unread []*meteredServer
	for _, s := range b.meter.servers {
		if s.err != nil {
			unread = append(unread, s)
			// The metrics of this server could not be read.
			r.Servers = append(r.Servers, serverUse{Server: s.name, Error: s.err.Error()})
			continue
		}
		r.Servers = append(r.Servers, serverUse{
			Server:     s.name,
			processUse: use(s.last.cpuSeconds-s.previous.cpuSeconds, s.last.resident),
		})
		cpuSeconds = cpuSeconds + s.last.cpuSeconds - s.previous.cpuSeconds
		residentBytes = residentBytes + s.last.resident
	}

	if len(unread) > 0 {
		flags := "--metrics"
		if b.tenantKind == "keyspace" {
			flags += ", --http-tls and --http-token-file"
		}
		b.addNote("no metrics of %d of %d servers (see %s); %s: %v",
			len(unread), len(r.Servers), flags, unread[0].name, unread[0].err)
	} else if len(r.Servers) > 0 {
		r.Total = use(cpuSeconds, residentBytes)
	}
}

func toDecimals(x float64, n int) float64 { return math.Round(x*math.Pow10(n)) / math.Pow10(n) }

// text formats the result for people.
func (b *loadRun) text(r *loadResult) string {
	var lines []string
	addLine := func(label, format string, args ...any) {
		lines = append(lines, fmt.Sprintf("%-9s %s", label, escape.Line(fmt.Sprintf(format, args...))))
	}
	if b.Paced {
		addLine("load", "%s for %.1fs, at %g requests a second in all", r.Load, r.Seconds, r.Offered)
	} else {
		addLine("load", "%s for %.1fs, at full speed with %d at a time", r.Load, r.Seconds, r.Clients)
	}

	addLine(b.tenantKind+"s", "%d, each with keys: %d of %d bytes, watches: %d, connections: %d",
		r.Tenants, r.Keys, r.ValueBytes, r.Watches, r.Connections)
	if t := r.table(); t.HasRows() {
		lines = append(lines, "", t.String(), "")
	}

	addLine("errors", "%d", r.Errors)
	for _, cause := range slices.Sorted(maps.Keys(r.Causes)) {
		addLine("", "%d: %s", r.Causes[cause], cause)
	}
	if r.Saturated {
		addLine("saturated", "%.1f of %g requests a second were answered, and %d were never sent",
			r.Rate, r.Offered, r.Missed)
	}

	if u := r.Total; u != nil {
		addLine("servers", "%d, together %.3f cores and %s", len(r.Servers), u.Cores, progress.Size(u.Memory))
		if u.PerOp > 0 {
			lines[len(lines)-1] += fmt.Sprintf("; %.0fµs of CPU time per request", u.PerOp)
		}
	}

	addLine("bench", "%.3f cores", r.OwnCores)
	if r.Lateness.Ops > 0 {
		lines[len(lines)-1] += fmt.Sprintf("; the latencies include its own scheduling delay: p50 %.2fms, p99 %.2fms",
			r.Lateness.P50, r.Lateness.P99)
	}

	addLine("check", "%s: %d keys, %d events", r.Check.Verdict, r.Check.Keys, r.Check.Events)
	for _, note := range r.Notes {
		addLine("note", "%s", note)
	}
	return strings.Join(lines, "\n")
}

func (r *loadResult) table() *shell.Table {
	t := shell.NewTable("request", "ops", "ops/s", "p50", "p99", "p99.9", "max")
	add := func(name string, row benchRow) {
		cells := []any{name, row.Ops, fmt.Sprintf("%.1f", row.Rate), "-", "-", "-", "-"}
		if name != workload.Progress.String() { // Progress requests are not timed.
			for i, ms := range []float64{row.P50, row.P99, row.P999, row.Max} {
				// Replace the dashes, which begin at the fourth cell.
				cells[3+i] = fmt.Sprintf("%.2fms", ms)
			}
		}
		t.Row(cells...)
	}
	for _, kind := range slices.Sorted(maps.Keys(r.Requests)) {
		add(kind, r.Requests[kind])
	}
	if len(r.Requests) > 1 {
		add("all", r.benchRow)
	}

	if r.Events.Ops > 0 {
		add("watch events", r.Events)
	}
	return t
}
