package moving

import (
	"context"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/sys/crashpoint"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// maxOutage is how long neither side may take writes after a fault.
const maxOutage = 10 * time.Second

// A leaderFault hits the keyspace's leader, which has stopped itself at a step of a switch.
type leaderFault struct {
	name   string
	inject func(w *migration, leader *rig.Member) (heal func())
}

var leaderFaults = []leaderFault{
	{"killed", func(w *migration, m *rig.Member) func() {
		w.target.kill(m)
		return func() { w.target.start(m) }
	}},
	{"paused", func(w *migration, m *rig.Member) func() {
		return func() { w.target.resume(m) }
	}},
	{"cut-from-peers", func(w *migration, m *rig.Member) func() {
		defer w.target.resume(m)
		return w.cut(m, w.target)
	}},
	{"cut-from-source", func(w *migration, m *rig.Member) func() {
		defer w.target.resume(m)
		return w.cut(m, w.source)
	}},
}

var abortSteps = []crashpoint.Point{crashpoint.SwitchAborted, crashpoint.SwitchLifted}

// The leader fails at each step of a switch and of its abort, while one client writes to the source
// and others through the keyspace.
func TestLeaderFailsDuringSwitch(t *testing.T) {
	t.Parallel()
	for i, fault := range leaderFaults {
		t.Run(fault.name, func(t *testing.T) {
			t.Parallel()
			w := newMigration(t, setup{
				source:         kinds[(i+int(*seed))%len(kinds)],
				nodes:          3,
				partitions:     true,
				crashpoints:    true,
				defaultTimings: *full,
			})
			steps := []crashpoint.Point{crashpoint.SwitchFenced}
			if *full {
				steps = append(crashpoint.Switch(), abortSteps...)
			} else if fault.name == "paused" {
				steps[0] = crashpoint.SwitchRechecked // it wakes up about to commit
			}
			for _, step := range steps {
				w.failLeaderAt(step, fault)
			}
		})
	}
}

// failLeaderAt runs one case in a new keyspace, and leaves the source unfenced for the next.
func (w *migration) failLeaderAt(step crashpoint.Point, fault leaderFault) {
	w.target.keyspace = string(step)
	w.followWithAllVoters("--forward")
	log := w.startWriteLog()
	leader, ended := w.switchUntil(step)
	heal := fault.inject(w, leader)
	// the leader hands over, and its node forwards through the next
	if fault.name == "cut-from-source" {
		time.Sleep(3 * time.Second) // the attempt runs out of time
		log.awaitWrite([]*rig.Member{leader})
	} else {
		log.awaitWrite(slices.DeleteFunc(w.target.running(), func(m *rig.Member) bool { return m == leader }))
	}

	heal()
	first := <-ended
	log.awaitWrite([]*rig.Member{leader})
	state := w.link().State
	if first.exit == 0 && state != "switched" {
		w.t.Errorf("%s: the state is %s after %v", step, state, first)
	}

	result := w.retrySwitch()
	log.awaitWrite(w.target.Members)
	writes, outage := log.audit(result.Final)
	w.t.Logf("%-18s exit code %d, then %-9s %4d writes kept, longest outage %v",
		step, first.exit, state, writes, outage.Round(time.Millisecond))
	if outage > maxOutage && *full {
		w.t.Errorf("%s: neither side took a write for %v", step, outage)
	}

	w.target.admin("keyspace", "finish", w.target.keyspace, "--yes")
	for _, a := range w.source.alarms() {
		w.changeAlarm(pb.AlarmRequest_DEACTIVATE, a.MemberID)
	}
}

// A leader without a quorum lifts its fence if it has not proposed the commit. If it has, the
// commit may still take effect.
func TestQuorumIsLostDuringSwitch(t *testing.T) {
	t.Parallel()
	w := newMigration(t, setup{source: etcd37, nodes: 3, crashpoints: true, defaultTimings: true})
	w.followWithAllVoters()
	for _, step := range []crashpoint.Point{crashpoint.SwitchFenced, crashpoint.SwitchRechecked} {
		leader, ended := w.switchUntil(step)
		followers := w.target.running()
		for _, m := range followers {
			w.target.pause(m)
		}
		if step == crashpoint.SwitchFenced {
			time.Sleep(3 * time.Second) // the attempt runs out of time
			w.target.resume(leader)
			w.source.put("without", "a quorum")
		} else {
			w.target.resume(leader)
			time.Sleep(6 * time.Second) // the leader gives up both the commit and the abort
			if len(w.source.alarms()) == 0 {
				t.Error("the source was disarmed while the outcome of the commit was unknown")
			}
		}

		for _, m := range followers {
			w.target.resume(m)
		}
		t.Log(<-ended)
	}
	w.retrySwitch()
	w.target.put("with", "a quorum")
}

// A keyspace moves to another flotilla cluster, and back under its old name.
func TestSwitchThereAndBack(t *testing.T) {
	t.Parallel()
	w := newMigration(t, setup{source: otherFlotilla})
	w.target.keyspace = rig.Default
	for range 2 {
		w.target.admin("keyspace", "delete", w.target.keyspace, "--yes")
		w.target.admin("keyspace", "reuse", w.target.keyspace, "--keep-certificates")
		w.follow()
		log := w.startWriteLog()
		if _, o := w.trySwitch("--quiet-period", "1m"); o.exit != 8 {
			t.Fatalf("a switch beside a direct writer: %v", o)
		}
		result := w.retrySwitch()
		log.awaitWrite(w.target.Members)
		log.audit(result.Final)
		w.target.admin("keyspace", "finish", w.target.keyspace, "--yes")
		w.source, w.target = w.target, w.source
	}
}

func (w *migration) followWithAllVoters(flags ...string) {
	w.follow(flags...)
	w.within(rig.Timeout, "all voters", func(context.Context) error {
		plan, o := w.trySwitch("--dry-run", "--ignore-writers")
		if o.exit != 0 || plan.Checks[0].Verdict != "ok" {
			return fmt.Errorf("%v", o)
		}
		return nil
	})
}

// retrySwitch repeats a switch that an election or a slow machine has aborted.
func (w *migration) retrySwitch() switchResult { return w.retrySwitchWith("--ignore-writers") }

func (w *migration) retrySwitchWith(flags ...string) (result switchResult) {
	w.within(rig.Timeout, "a switch", func(context.Context) error {
		var o outcome
		result, o = w.trySwitch(flags...)
		if o.exit != 0 {
			w.t.Log(o)
			return fmt.Errorf("%v", o)
		}
		return nil
	})
	return result
}

// switchUntil starts a switch, and returns when the leader has stopped at a step. A foreign alarm
// leads it to the steps of an abort.
func (w *migration) switchUntil(step crashpoint.Point) (leader *rig.Member, _ <-chan outcome) {
	const foreign = 42
	first, ended := step, make(chan outcome, 1)
	if slices.Contains(abortSteps, step) {
		first = crashpoint.SwitchFenced
	}

	for _, m := range w.target.Members {
		w.target.crashAt(m, first+crashpoint.Stop)
	}
	w.within(rig.Timeout, "the step "+string(first), func(context.Context) error {
		go func() {
			_, o := w.trySwitch("--ignore-writers")
			ended <- o
		}()
		leader = w.awaitStop(ended)
		if leader == nil {
			return fmt.Errorf("%v", <-ended)
		}
		return nil
	})
	for _, m := range w.target.running() {
		w.target.crashAt(m, "")
	}

	if first != step {
		w.changeAlarm(pb.AlarmRequest_ACTIVATE, foreign)
		w.target.crashAt(leader, step+crashpoint.Stop)
		// holds the leader back until it has read its next point
		w.source.pause(w.source.Members[0])
		w.target.resume(leader)
		time.Sleep(200 * time.Millisecond)
		w.source.resume(w.source.Members[0])
		if w.awaitStop(ended) == nil {
			w.t.Fatalf("the switch has ended before %s: %v", step, <-ended)
		}
		w.changeAlarm(pb.AlarmRequest_DEACTIVATE, foreign)
	}
	return leader, ended
}

// awaitStop returns the node that has stopped itself, or nil if the command ends first.
func (w *migration) awaitStop(ended chan outcome) *rig.Member {
	for ; len(ended) == 0; time.Sleep(5 * time.Millisecond) {
		for _, m := range w.target.running() {
			var status syscall.WaitStatus
			pid, _ := syscall.Wait4(m.Pid(), &status, syscall.WUNTRACED|syscall.WNOHANG, nil)
			if pid > 0 && status.Stopped() {
				w.target.paused[m] = true
				return m
			}
		}
	}
	return nil
}

func (w *migration) changeAlarm(action pb.AlarmRequest_AlarmAction, member uint64) {
	request := &pb.AlarmRequest{Action: action, MemberID: member, Alarm: pb.AlarmType_CORRUPT}
	_, err := pb.NewMaintenanceClient(w.source.conn(w.source.Members[0])).Alarm(w.boundedContext(), request)
	must(w.t, err)
}
