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

// record collects what a chaos run has done so far.
//
// A run follows a schedule of steps. Each step injects faults into the cluster, and ends when the
// cluster has healed. Meanwhile judges check the guarantees, one each. At the end, conclude turns
// the record and the judges' verdicts into a summary, which it prints, and an HTML report. A fact
// is one named line of both.
type record struct {
	mu sync.Mutex
	// planned is the number of steps in the schedule.
	planned int
	faults  []report.Fault
	// injected counts the faults that took effect, and missed those that found nothing to act on.
	injected, missed map[schedule.Kind]int
	// healings has, for each finished step, the time that the cluster took to heal.
	healings []time.Duration
	facts    []report.Fact
}

// colours maps each family of faults to the report's family, which decides the colour of the fault.
// The report has fewer families than the schedule, so some share a colour.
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

// add records a fault that has ended. start and end are measured from the beginning of the run.
// leads says that one of the fault's nodes led a group whose gaps are measured. A gap is a time in
// which a group has acknowledged no write, and the report shows the gaps for each kind of fault.
func (rec *record) add(fault *activeFault, leads bool, start, end time.Duration) {
	rec.count(fault.Kind, fault.noEffect)
	if fault.noEffect {
		return
	}

	kind := string(fault.Kind)
	// The cost of these faults depends on whether they hit a leader, so the report counts those
	// that did as a kind of their own.
	if leads && slices.Contains([]schedule.Kind{
		schedule.Kill, schedule.Pause, schedule.Partition, schedule.OneWay, schedule.Bridge, schedule.Flap,
		schedule.PowerCut, schedule.SlowDisk, schedule.HungDisk, schedule.FullDisk, schedule.EIO,
	}, fault.Kind) {
		kind += ", leader"
	}

	rec.mu.Lock()
	defer rec.mu.Unlock()
	rec.faults = append(rec.faults, report.Fault{
		Kind:   kind,
		Family: colours[fault.Kind.Family()],
		Nodes:  cluster.IDs(fault.nodes),
		Start:  start,
		End:    end,
		Detail: strings.TrimSpace(fault.Variant + " " + fault.detail),
	})
}

func (rec *record) count(k schedule.Kind, missed bool) {
	rec.mu.Lock()
	defer rec.mu.Unlock()
	if rec.injected == nil {
		rec.injected = map[schedule.Kind]int{}
		rec.missed = map[schedule.Kind]int{}
	}
	if missed {
		rec.missed[k]++
	} else {
		rec.injected[k]++
	}
}

// neverInjected returns those of kinds that the run has not injected.
func (rec *record) neverInjected(kinds []schedule.Kind) (names []string) {
	rec.mu.Lock()
	defer rec.mu.Unlock()
	for _, k := range kinds {
		if rec.injected[k] == 0 {
			names = append(names, string(k))
		}
	}
	return names
}

// healed records that a step has ended, and how long the cluster took to heal.
func (rec *record) healed(after time.Duration) {
	rec.mu.Lock()
	defer rec.mu.Unlock()
	rec.healings = append(rec.healings, after)
}

func (rec *record) addFact(name, value string) {
	rec.mu.Lock()
	defer rec.mu.Unlock()
	rec.facts = append(rec.facts, report.Fact{Name: name, Value: value})
}

// summary returns the counts of steps and faults, followed by the other facts. It takes no lock, so
// all recording must have ended.
func (rec *record) summary() (facts []report.Fact) {
	steps := fmt.Sprintf("%d of %d", len(rec.healings), rec.planned)
	if h := slices.Sorted(slices.Values(rec.healings)); len(h) > 0 {
		steps += fmt.Sprintf("; healed after %.1f s in the median, %.1f s at worst",
			h[len(h)/2].Seconds(), h[len(h)-1].Seconds())
	}

	facts = append(facts, report.Fact{Name: "steps", Value: steps})
	for _, k := range schedule.Kinds() {
		if rec.injected[k]+rec.missed[k] == 0 {
			continue
		}
		count := fmt.Sprintf("%d %s", rec.injected[k], k)
		if rec.missed[k] > 0 {
			count += fmt.Sprintf(" (and %d that met nothing)", rec.missed[k])
		}
		// The kinds are listed family by family, and each family gets one line.
		if last := &facts[len(facts)-1]; last.Name == k.Family() {
			last.Value += ", " + count
		} else {
			facts = append(facts, report.Fact{Name: k.Family(), Value: count})
		}
	}
	return append(facts, rec.facts...)
}

// printf prints a line of progress with the time since the run began, and also logs it.
func (r *run) printf(format string, args ...any) {
	fmt.Printf("%7.1fs  %s\n", time.Since(r.began).Seconds(), fmt.Sprintf(format, args...))
	r.logf(format, args...)
}

// logf adds a line to this program's own log, driver.log. The time has the same format as in the
// nodes' logs.
func (r *run) logf(format string, args ...any) {
	log, err := os.OpenFile(filepath.Join(r.cluster.LogDir, "driver.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return // The nodes' logs are in the same directory, so starting a node reports the problem.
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

// judges returns the verdict of each judge for the report. It adds up, by judge, the results of the
// client loads that have ended (r.results) and those of the checks in this package (r.board).
func (r *run) judges() (judges []report.Judge) {
	var joined []judge.Result
	for _, result := range slices.Concat(r.results, r.board.Results()) {
		i := slices.IndexFunc(joined, func(old judge.Result) bool { return old.Judge == result.Judge })
		if i < 0 {
			i = len(joined)
			joined = append(joined, judge.Result{Judge: result.Judge})
		}
		j := &joined[i]
		j.Checked += result.Checked
		j.Rejected += result.Rejected
		j.Violations = append(j.Violations, result.Violations...)
	}

	for _, result := range joined {
		lines := []string{fmt.Sprintf("%d checked", result.Checked)}
		if !result.OK() {
			lines[0] = fmt.Sprintf("%d rejected", result.Rejected)
		}
		for _, violation := range result.Violations {
			lines = append(lines, fmt.Sprintf(
				"at %.1f s: %s",
				violation.At.Sub(r.began).Seconds(),
				strings.TrimPrefix(violation.String(), string(violation.Judge)+": "),
			))
		}
		judges = append(judges, report.Judge{
			Name:   string(result.Judge),
			Passed: result.OK(),
			Detail: strings.Join(lines, "\n"),
		})
	}
	return judges
}

// conclude ends the run: it decides the result, shuts the cluster down, writes the report's page
// and prints the result. cause is why the run has ended early, or nil. abandoned says that a second
// interrupt has cut the run short, before all data was read back and judged.
func (r *run) conclude(cause error, abandoned bool) (code int, err error) {
	r.addClosingFacts()
	// Print failures immediately, because reading the coverage and saving the evidence take
	// a while.
	for _, j := range r.judges() {
		if !j.Passed {
			r.printf("FAILED: %s: %s", j.Name, j.Detail)
		}
	}

	unentered, coverErr := r.readCoverage()
	cause = errors.Join(cause, coverErr)
	r.record.addFact("machine", r.observer.describeMachineLoad())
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
	code, result := r.decideResult(&page, cause, abandoned)
	keep := code == exitFailed || code == exitBroken
	if keep {
		err = r.shutDownKeepingEvidence()
	} else {
		err = r.shutDownAndRemoveFiles()
	}

	// Print the result, and write it to the run's folder.
	text := summarize(page)
	// With a bug planted on purpose (--plant), the run succeeds only if that bug was found.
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

// addClosingFacts records the faults that were never injected, the writes that had to survive their
// leader, the early answers, the switches between the sites, and the largest sizes.
func (r *run) addClosingFacts() {
	if uninjected := r.record.neverInjected(r.Kinds); len(uninjected) > 0 {
		r.record.addFact("not met", strings.Join(uninjected, ", "))
	}
	if !r.cluster.IsEtcd() {
		atLeaders, atFollowers := r.failovers.Summary()
		r.record.addFact("lost leaders", atLeaders)
		r.record.addFact("lost followers", atFollowers)
		r.countEarlyAnswers(context.Background())
		r.record.addFact("early answers", r.describeEarlyAnswers())
	}
	// The cluster is nil unless the run has a second site.
	if r.second.cluster != nil {
		r.record.addFact("switches", r.second.summary())
	}

	for _, line := range r.sizes.lines() {
		r.record.addFact("largest", line)
	}
}

// decideResult returns the exit code of the run, and the result in words. A rejection by a judge
// outranks every other reason for the end. If the run was cut short, decideResult adds a failed
// judge to page that says so.
func (r *run) decideResult(page *report.Run, cause error, abandoned bool) (code int, result string) {
	const cameToEnd = "the run came to its end"
	switch {
	case slices.ContainsFunc(page.Judges, func(j report.Judge) bool { return !j.Passed }):
		return exitFailed, "FAILED"
	case abandoned:
		page.Judges = append(page.Judges, report.Judge{
			Name:   cameToEnd,
			Detail: "it was interrupted before all was read back",
		})
		return exitInterrupted, "ABANDONED"
	case cause != nil:
		page.Judges = append(page.Judges, report.Judge{Name: cameToEnd, Detail: cause.Error()})
		return exitBroken, "BROKEN"
	case r.wasInterrupted():
		return exitInterrupted, "INTERRUPTED, and passed until then"
	}
	return exitPassed, "PASSED"
}

func (r *run) shutDownKeepingEvidence() error {
	err := r.keepEvidence()
	if closeErr := r.shutDown(); closeErr != nil {
		return errors.Join(err, closeErr)
	}
	return err
}

func (r *run) shutDownAndRemoveFiles() error {
	if err := r.shutDown(); err != nil {
		return err
	}
	return os.RemoveAll(filepath.Join(r.dir, workDir))
}

// shutDown closes both sites, the name servers and the network.
func (r *run) shutDown() error {
	return errors.Join(r.cluster.Close(), r.second.close(), r.nameServers.Close(), r.network.Close())
}

const gapLegend = `A gap is a time in which some group acknowledged no write. It counts for every fault that overlaps it, as a shared cause.
To measure each fault by itself, use --alone.
`

// summarize returns the report as text: the gaps by kind of fault, the facts, the faults that were
// left out, and the judges' verdicts.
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

// keepEvidence saves each node's status and goroutine stacks next to its log. It then kills the
// nodes and copies their disks.
func (r *run) keepEvidence() error {
	members := r.allNodes()
	var asking sync.WaitGroup
	for _, n := range members {
		for suffix, path := range map[string]string{
			"status.json":    "/v1/status",
			"goroutines.txt": "/debug/pprof/goroutine?debug=2",
		} {
			asking.Go(func() {
				// A node that is down leaves only its log as evidence.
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
