//go:build integration

package link_test

import (
	"bytes"
	"io"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/admin/findings"
	"flotilla/internal/admin/ops"
	"flotilla/internal/link"
)

// saved returns the state of a keyspace, as a backup has it.
func (w *testCluster) saved(name string) io.Reader {
	w.t.Helper()
	var b bytes.Buffer
	id, _ := w.running().Host.View().Keyspace(name)
	w.ok(nil, w.Node(w.Leader(name)).Keyspaces.Store().Lookup(id).WriteState(&b))
	return &b
}

// restore replaces a keyspace, and returns the notes.
func (w *testCluster) restore(name string, saved io.Reader, recovers bool) string {
	w.t.Helper()
	made, err := w.running().Host.Admin().RestoreKeyspace(w.t.Context(), name, saved, flotilla.RestoreOptions{State: true, Replace: true, Recover: recovers})
	w.ok(made, err)
	return strings.Join(made.Notes, "\n")
}

// missing returns what status says is missing.
func (w *testCluster) missing() (texts string) {
	w.t.Helper()
	status, err := w.Client().Survey(w.t.Context())
	w.ok(status, err)
	for _, f := range status.Findings {
		if f.Code == findings.ProtectionMissing.Code {
			texts += f.Text
		}
	}
	return texts
}

func TestStandbyWithoutAQuorumIsNotReplaced(t *testing.T) {
	simulate(t, 3, func(t *testing.T, w *testCluster) {
		w.follow(link.Options{})
		saved := w.saved("default")
		w.Kill(2)
		w.Kill(3)
		time.Sleep(5 * time.Second)
		_, err := w.Node(1).Keyspaces.RestoreKeyspace(t.Context(), "copy", saved, flotilla.RestoreOptions{State: true, Replace: true})
		w.wantErrorWith("follows a source", err)
	})
}

func TestRecoveredStandbyGoesOnFollowing(t *testing.T) {
	for _, deleted := range []bool{false, true} {
		simulate(t, 1, func(t *testing.T, w *testCluster) {
			w.put("a", "1")
			w.follow(link.Options{})
			saved := w.saved("copy")
			if w.put("a", "2"); deleted {
				w.ok(nil, w.running().Host.Admin().DeleteKeyspace(t.Context(), "copy"))
			}
			if notes := w.restore("copy", saved, true); !strings.Contains(notes, "goes on following") || w.missing() != "" {
				t.Errorf("the notes are %q, and missing is %q", notes, w.missing())
			}
			w.put("a", "3")
			w.awaitEqual()
			w.wantWriter("source")
		})
	}
}

func TestRestoreKeepsTheFenceAndItsWatch(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		source, standby := w.saved("default"), w.saved("copy")
		fence := w.wantSwitch(despiteWriters).Fence
		w.restore("copy", standby, false)
		w.ok(w.copy.Put(t.Context(), &pb.PutRequest{Key: []byte("k")}))
		w.sourceAlarm(pb.AlarmRequest_DEACTIVATE, fence)
		time.Sleep(time.Second)
		w.awaitProblem(link.Disarmed)
		w.wantSwitch(link.SwitchOptions{})

		if notes := w.restore("default", source, false); !strings.Contains(notes, "is fenced") {
			t.Errorf("the notes are %q", notes)
		}
		_, err := w.source.Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
		w.wantErrorWith("corrupt", err)
	})
}

func TestLostLinkIsAFindingUntilDismissed(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.follow(link.Options{})
		saved := w.saved("copy")
		w.ok(nil, w.running().Host.Admin().DeleteKeyspace(t.Context(), "copy"))
		w.restore("copy", saved, false)
		w.Kill(1)
		w.Restart(1)
		if got := w.missing(); !strings.Contains(got, "the link of keyspace copy") {
			t.Errorf("missing is %q", got)
		}
		if w.ok(ops.Finish.Call(t.Context(), w.Client(), ops.FinishRequest{Keyspace: "copy"})); w.missing() != "" {
			t.Errorf("still missing is %q", w.missing())
		}
	})
}
