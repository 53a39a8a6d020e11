package moving

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
)

// commandTimeout ends a command that hangs. Copying or comparing a gigabyte on a busy machine takes
// minutes.
const commandTimeout = 10 * time.Minute

// An outcome is what a command printed, and its exit code. That is -1 if the command did not end
// by itself.
type outcome struct {
	stdout, stderr string
	exit           int
}

func (o outcome) String() string {
	return fmt.Sprintf("exit code %d\n%s%s", o.exit, o.stdout, o.stderr)
}

func (o outcome) decode(t testing.TB, into any) {
	t.Helper()
	if err := json.Unmarshal([]byte(o.stdout), into); err != nil {
		t.Fatalf("%v: %v", err, o)
	}
}

// run runs a command of flotilla against the site. Any goroutine may call it.
func (s *site) run(args ...string) outcome {
	ctx, cancel := context.WithTimeout(s.t.Context(), commandTimeout)
	defer cancel()
	cmd := rig.Flotilla.Command(ctx, slices.Concat(args, []string{
		"--endpoints", strings.Join(s.Peers(), ","), "--tls-dir", s.AdminCertificate(), "--timeout",
		rig.Timeout.String(),
	})...)
	var stdout, stderr strings.Builder
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	if cmd.ProcessState == nil {
		return outcome{stderr: err.Error(), exit: -1}
	}
	return outcome{stdout.String(), stderr.String(), cmd.ProcessState.ExitCode()}
}

// admin runs a command that must succeed.
func (s *site) admin(args ...string) outcome {
	s.t.Helper()
	o := s.run(args...)
	if o.exit != 0 {
		s.t.Fatalf("%s: %v", strings.Join(args, " "), o)
	}
	return o
}

// followArgs is the command line that makes a keyspace follow the source.
func (w *migration) followArgs(keyspace string, flags ...string) []string {
	from := w.source.urls()
	if w.source.Server == rig.Flotilla {
		path := "/keyspace/" + w.source.keyspace
		from = strings.ReplaceAll(from, ",", path+",") + path
	}
	args := []string{"keyspace", "follow", keyspace, "--from", from, "--yes"}
	if _, err := os.Stat(w.credentials); err == nil {
		args = append(args, "--credentials", w.credentials)
	}
	return append(args, flags...)
}

// follow returns when the first copy is done.
func (w *migration) follow(flags ...string) {
	w.t.Helper()
	w.target.admin(w.followArgs(w.target.keyspace, flags...)...)
}

// A switchResult is the output of keyspace switch. The trials declare the outputs themselves, as a
// user's script would.
type switchResult struct {
	Switched    bool
	Checks      []struct{ Name, Verdict, Detail string }
	Final       int64 `json:"final_revision"`
	Revision    int64
	Fence       string
	PauseMicros int64 `json:"pause_us"`
	Leases      int
	Notes       []string
}

// trySwitch runs keyspace switch, with the shortest quiet period unless flags name one. Any
// goroutine may call it.
func (w *migration) trySwitch(flags ...string) (result switchResult, o outcome) {
	args := []string{"keyspace", "switch", w.target.keyspace, "--yes"}
	if !slices.ContainsFunc(flags, func(f string) bool {
		return f == "--quiet-period" || f == "--source-lost" || f == "--ignore-writers"
	}) {
		args = append(args, "--quiet-period", "100ms")
	}
	o = w.target.run(append(args, flags...)...)
	if err := json.Unmarshal([]byte(o.stdout), &result); err != nil && o.stdout != "" {
		w.t.Errorf("keyspace switch: %v: %v", err, o)
	}
	return result, o
}

// exitAborted is the exit code of a switch that has passed its checks, and was then given up.
const exitAborted = 4

// switchOver runs a switch that must succeed. No test can rule out an election or a stall on a busy
// machine, and either aborts a switch by design. So an aborted one is repeated, as its error says.
func (w *migration) switchOver(flags ...string) switchResult {
	w.t.Helper()
	result, o := w.trySwitch(flags...)
	if o.exit == exitAborted {
		w.t.Log(o)
		result = w.retrySwitchWith(flags...)
	} else if o.exit != 0 {
		w.t.Fatalf("keyspace switch: %v", o)
	}
	if !result.Switched {
		w.t.Fatalf("keyspace switch has not switched: %+v", result)
	}
	return result
}

// A linkStatus is what keyspace show prints of a link.
type linkStatus struct {
	State    string
	Measured bool
	Promoted bool
	Problems []struct{ Code, Text string }
}

// link returns the zero value if the keyspace has no link.
func (w *migration) link() linkStatus {
	w.t.Helper()
	var shown struct{ Link linkStatus }
	w.target.admin("keyspace", "show", w.target.keyspace).decode(w.t, &shown)
	return shown.Link
}

// awaitPlacement waits until the keyspace has its planned replicas and its preferred leader. A new
// copy is led by the node that has made it, which soon hands over.
func (w *migration) awaitPlacement() {
	w.t.Helper()
	w.within(rig.Timeout, "the keyspace's placement", func(context.Context) error {
		var status struct {
			Groups []struct {
				Keyspace          string
				Leader, Preferred uint64
				Moving            bool
			}
		}
		w.target.run("status").decode(w.t, &status)
		for _, g := range status.Groups {
			leaderStays := g.Leader != 0 && (g.Preferred == 0 || g.Leader == g.Preferred)
			if g.Keyspace == w.target.keyspace && leaderStays && !g.Moving {
				return nil
			}
		}
		return fmt.Errorf("the groups are %+v", status.Groups)
	})
}

// awaitFinding waits until the command status lists a finding, and returns how long that took.
func (w *migration) awaitFinding(code string) time.Duration {
	w.t.Helper()
	return w.within(rig.Timeout/2, "the finding "+code, func(context.Context) error {
		var status struct{ Findings []map[string]any }
		w.target.run("status").decode(w.t, &status)
		for _, finding := range status.Findings {
			if finding["code"] == code {
				w.t.Log(finding)
				return nil
			}
		}
		return fmt.Errorf("the findings are %v", status.Findings)
	})
}
