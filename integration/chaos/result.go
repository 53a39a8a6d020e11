package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/judge"
	"flotilla/integration/chaos/report"
	"flotilla/integration/chaos/schedule"
)

// record is what the run has done so far.
type record struct {
	mu               sync.Mutex
	planned          int
	faults           []report.Fault
	injected, missed map[schedule.Kind]int
	healings         []time.Duration
	facts            []report.Fact
}

var colours = map[string]report.Family{
	"process":   report.Process,
	"crash":     report.Process,
	"network":   report.Network,
	"disk":      report.Disk,
	"clock":     report.Clock,
	"members":   report.Members,
	"placement": report.Members,
	"keyspaces": report.Members,
	"outage":    report.Process,
	"standby":   report.Members,
}

// add records a fault that has ended. leads says that one of its nodes led a group whose gaps are
// measured.
func (c *record) add(x *activeFault, leads bool, start, end time.Duration) {
	c.count(x.Kind, x.noEffect)
	if x.noEffect {
		return
	}

	kind := string(x.Kind)
	// What these cost depends on whether they meet a leader, so the table of gaps has two rows
	// for each.
	if leads && slices.Contains([]schedule.Kind{
		schedule.Kill, schedule.Pause, schedule.Partition, schedule.OneWay, schedule.Bridge, schedule.Flap,
		schedule.PowerCut, schedule.SlowDisk, schedule.HungDisk, schedule.FullDisk, schedule.EIO,
	}, x.Kind) {
		kind += ", leader"
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.faults = append(c.faults, report.Fault{
		Kind:   kind,
		Family: colours[x.Kind.Family()],
		Nodes:  cluster.IDs(x.nodes),
		Start:  start,
		End:    end,
		Detail: strings.TrimSpace(x.Variant + " " + x.detail),
	})
}

func (c *record) count(k schedule.Kind, missed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.injected == nil {
		c.injected = map[schedule.Kind]int{}
		c.missed = map[schedule.Kind]int{}
	}
	if missed {
		c.missed[k]++
	} else {
		c.injected[k]++
	}
}

// neverInjected returns those of kinds that the run has not injected.
func (c *record) neverInjected(kinds []schedule.Kind) (names []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, k := range kinds {
		if c.injected[k] == 0 {
			names = append(names, string(k))
		}
	}
	return names
}

func (c *record) healed(after time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.healings = append(c.healings, after)
}

func (c *record) addFact(name, value string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.facts = append(c.facts, report.Fact{Name: name, Value: value})
}

// summary returns the counts of steps and faults, and the other facts. Nothing may be recorded
// any more.
func (c *record) summary() (facts []report.Fact) {
	steps := fmt.Sprintf("%d of %d", len(c.healings), c.planned)
	if h := slices.Sorted(slices.Values(c.healings)); len(h) > 0 {
		steps += fmt.Sprintf("; healed after %.1f s in the median, %.1f s at worst",
			h[len(h)/2].Seconds(), h[len(h)-1].Seconds())
	}

	facts = append(facts, report.Fact{Name: "steps", Value: steps})
	for _, k := range schedule.Kinds() {
		if c.injected[k]+c.missed[k] == 0 {
			continue
		}
		count := fmt.Sprintf("%d %s", c.injected[k], k)
		if c.missed[k] > 0 {
			count += fmt.Sprintf(" (and %d that met nothing)", c.missed[k])
		}
		if last := &facts[len(facts)-1]; last.Name == k.Family() {
			last.Value += ", " + count
		} else {
			facts = append(facts, report.Fact{Name: k.Family(), Value: count})
		}
	}
	return append(facts, c.facts...)
}

// printf prints what the run does, and logs it.
func (r *run) printf(format string, args ...any) {
	fmt.Printf("%7.1fs  %s\n", time.Since(r.began).Seconds(), fmt.Sprintf(format, args...))
	r.logf(format, args...)
}

// logf adds a line to the driver's own log, with the time as the nodes log it.
func (r *run) logf(format string, args ...any) {
	log, err := os.OpenFile(filepath.Join(r.cluster.LogDir, "driver.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return // the nodes' logs are in the same directory, so a start reports it
	}
	defer log.Close()
	now := time.Now()
	fmt.Fprintf(
		log,
		"time=%s %.1fs %s\n",
		now.Format("2006-01-02T15:04:05.000Z07:00"),
		now.Sub(r.began).Seconds(),
		fmt.Sprintf(format, args...),
	)
}

// judges joins the results of the driver and of all loads, by judge.
func (r *run) judges() (judges []report.Judge) {
	var joined []judge.Result
	for _, v := range slices.Concat(r.results, r.board.Results()) {
		i := slices.IndexFunc(joined, func(old judge.Result) bool { return old.Judge == v.Judge })
		if i < 0 {
			i = len(joined)
			joined = append(joined, judge.Result{Judge: v.Judge})
		}
		j := &joined[i]
		j.Checked = j.Checked + v.Checked
		j.Rejected = j.Rejected + v.Rejected
		j.Violations = append(j.Violations, v.Violations...)
	}

	for _, v := range joined {
		lines := []string{fmt.Sprintf("%d checked", v.Checked)}
		if !v.OK() {
			lines[0] = fmt.Sprintf("%d rejected", v.Rejected)
		}
		for _, f := range v.Violations {
			lines = append(lines, fmt.Sprintf(
				"at %.1f s: %s",
				f.At.Sub(r.began).Seconds(),
				strings.TrimPrefix(f.String(), string(f.Judge)+": "),
			))
		}
		judges = append(judges, report.Judge{
			Name:   string(v.Judge),
			Passed: v.OK(),
			Detail: strings.Join(lines, "\n"),
		})
	}
	return judges
}

// conclude ends the cluster, writes the page and prints the result. cause is why the run has ended
// early, if it has.
func (r *run) conclude(cause error, abandoned bool) (code int, err error) {
	if uninjected := r.record.neverInjected(r.Kinds); len(uninjected) > 0 {
		r.record.addFact("not met", strings.Join(uninjected, ", "))
	}
	if r.standby.site != nil {
		r.record.addFact("switches", r.standby.summary())
	}

	for _, line := range r.sizes.lines() {
		r.record.addFact("largest", line)
	}
	for _, j := range r.judges() { // at once, because coverage and evidence take their time
		if !j.Passed {
			r.printf("FAILED: %s: %s", j.Name, j.Detail)
		}
	}

	unentered, coverErr := r.readCoverage()
	cause = errors.Join(cause, coverErr)
	r.record.addFact("machine", r.observer.machine())
	page := report.Run{
		Title:        fmt.Sprintf("%d nodes of %s under faults", r.Nodes, r.subject),
		Seed:         r.Seed,
		Command:      r.command(),
		Length:       time.Since(r.began),
		Facts:        r.record.summary(),
		LeftOut:      r.leftOut,
		Judges:       r.judges(),
		Faults:       r.record.faults,
		Leaders:      r.observer.history,
		Samples:      &r.samples,
		NeverEntered: unentered,
	}
	result := "PASSED"
	switch {
	case slices.ContainsFunc(page.Judges, func(j report.Judge) bool { return !j.Passed }):
		code, result = exitFailed, "FAILED"
	case abandoned:
		code, result = exitInterrupted, "ABANDONED"
		page.Judges = append(page.Judges, report.Judge{
			Name:   "the run came to its end",
			Detail: "it was interrupted before all was read back",
		})
	case cause != nil:
		code, result = exitBroken, "BROKEN"
		page.Judges = append(page.Judges, report.Judge{Name: "the run came to its end", Detail: cause.Error()})
	case r.wasInterrupted():
		code = exitInterrupted
		result = "INTERRUPTED, and passed until then"
	}

	keep := code == exitFailed || code == exitBroken
	if keep {
		err = r.keepEvidence()
	}

	closed := errors.Join(r.cluster.Close(), r.standby.close(), r.nameServers.Close(), r.network.Close())
	if closed != nil {
		err = errors.Join(err, closed)
	} else if !keep {
		err = os.RemoveAll(filepath.Join(r.dir, workDir))
	}

	text := summarize(page)
	if r.plant != "" && (code == exitPassed || code == exitFailed) {
		code, result = r.plantResult(code, page.Judges)
	}

	text += fmt.Sprintf("\n%s after %v\nreport:   %s\n",
		result, page.Length.Round(time.Second), filepath.Join(r.dir, "report.html"))
	if keep {
		text += fmt.Sprintf("evidence: %s\n", r.dir)
	}

	text += fmt.Sprintf("repeat:   %s\n", r.command())
	fmt.Print(text)
	err = errors.Join(
		err,
		writePage(page, filepath.Join(r.dir, "report.html")),
		os.WriteFile(filepath.Join(r.dir, "result.txt"), []byte(text), 0o644),
	)
	if err != nil && code == exitPassed {
		code = exitBroken
	}
	return code, err
}

const gapLegend = `A gap is a time in which some group acknowledged no write. It counts for every fault that overlaps it, as a shared cause.
To measure each fault by itself, use --alone.
`

func summarize(page report.Run) string {
	var b strings.Builder
	if kinds := page.Kinds(); len(kinds) > 0 {
		fmt.Fprintf(&b, "\n%s\n%s", gapLegend, report.Markdown(kinds))
	}

	b.WriteString("\n")
	for _, f := range page.Facts {
		fmt.Fprintf(&b, "%-10s %s\n", f.Name, f.Value)
	}

	for _, what := range page.LeftOut {
		fmt.Fprintf(&b, "%-10s %s\n", "LEFT OUT", what)
	}
	b.WriteString("\n")
	for _, j := range page.Judges {
		mark := "ok"
		if !j.Passed {
			mark = "FAILED"
		}
		fmt.Fprintf(&b, "%-6s  %-40s %s\n", mark, j.Name, strings.ReplaceAll(j.Detail, "\n", "\n          "))
	}
	return b.String()
}

func writePage(page report.Run, path string) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	return errors.Join(page.WriteHTML(file), file.Close())
}

// keepEvidence saves what the nodes say of themselves, kills them and copies their disks.
func (r *run) keepEvidence() error {
	members := r.allNodes()
	var asking sync.WaitGroup
	for _, n := range members {
		for suffix, path := range map[string]string{
			"status.json":    "/v1/status",
			"goroutines.txt": "/debug/pprof/goroutine?debug=2",
		} {
			asking.Go(func() {
				// a node that is down has only its log
				if body, err := n.Get(context.Background(), path); err == nil {
					_ = os.WriteFile(strings.TrimSuffix(n.Log(), "log")+suffix, body, 0o644)
				}
			})
		}
	}

	asking.Wait()
	cluster.Kill(members...)
	var errs []error
	for _, n := range members {
		errs = append(errs, n.Disk.CopyTo(filepath.Join(r.dir, "disks", strings.ReplaceAll(n.String(), " ", "-"))))
	}
	return errors.Join(errs...)
}
