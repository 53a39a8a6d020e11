package helm

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"flotilla/internal/admin/ops"
)

func TestOnlyDueCertificatesAreRenewed(t *testing.T) {
	w := newTestEnv(t)
	w.Keyspaces = []string{"a"}
	w.upgrade(1)
	all := []string{"f-admin", "f-keyspace-a", "f-metrics", "f-node-0"}
	renews := func(when string, want ...string) {
		t.Helper()
		before := map[string][]byte{}
		for _, name := range all {
			before[name] = w.object("secrets/" + name)
		}
		w.must(w.RenewDue(t.Context()))
		got := slices.DeleteFunc(slices.Clone(all), func(name string) bool {
			return bytes.Equal(before[name], w.object("secrets/"+name))
		})
		if !slices.Equal(got, want) {
			t.Errorf("%s: renewed %v, want %v", when, got, want)
		}
	}
	renews("after the installation")

	w.Hosts = []string{"old.example"}
	renews("with other values than the last upgrade had")

	w.put("secrets/f-keyspace-a", nil)
	mixed := w.secret("f-metrics")
	mixed[privateKey] = w.secret("f-admin")[privateKey]
	w.must(w.API.Apply(t.Context(), secretKind, "f-metrics", nil, map[string]any{"data": mixed}))
	renews("with a deleted Secret and a wrong key", "f-keyspace-a", "f-metrics")

	w.put("secrets/f-ca", nil)
	w.refuses(w.RenewDue(t.Context()), "f-ca is gone")
	w.must(w.createCA(t.Context()))
	renews("with a new CA", all...)

	w.Validity = time.Minute // certificates are backdated by more than a third of this
	renews("when they are old", all...)
}

// The exit code of a refusal says that nothing has changed.
func TestAJobNotesWhatItWrites(t *testing.T) {
	w := newTestEnv(t)
	w.upgrade(1)
	ctx, changes := ops.TrackChanges(t.Context())
	w.must(w.RenewDue(ctx))
	if changes.Made() {
		t.Error("a change is noted although no certificate was due")
	}
	w.Validity = time.Minute
	w.must(w.RenewDue(ctx))
	if !changes.Made() {
		t.Error("no change is noted after a renewal")
	}

	for _, step := range []struct {
		spec    string
		changes bool
	}{{"a", true}, {"a", false}, {"b", true}} {
		ctx, changes := ops.TrackChanges(t.Context())
		w.must(w.API.reapply(ctx, certificateKind, "c", nil, map[string]any{"spec": step.spec}))
		if changes.Made() != step.changes {
			t.Errorf("%+v: a change is noted: %v", step, changes.Made())
		}
	}
}
