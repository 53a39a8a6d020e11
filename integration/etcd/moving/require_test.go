package moving

import (
	"errors"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// reportLimit is how soon status must name a problem. The small trials share their machine, so only
// the full ones enforce it.
const reportLimit = 10 * time.Second

func (w *migration) requireFinding(code string) {
	w.t.Helper()
	took := w.awaitFinding(code)
	w.t.Logf("%s was reported after %.1f s", code, took.Seconds())
	if *full && took > reportLimit {
		w.t.Errorf("the limit is %v", reportLimit)
	}
}

// requireRefusedSwitch also checks that the source still takes writes, and that the keyspace
// does not.
func (w *migration) requireRefusedSwitch(reason string, flags ...string) {
	w.t.Helper()
	const exitRefused = 8
	result, o := w.trySwitch(flags...)
	if result.Switched || o.exit != exitRefused || !strings.Contains(o.stdout, reason) {
		w.t.Fatalf("want a switch that is refused with %q: %v", reason, o)
	}
	w.source.put("after", "the refusal")
	if _, err := w.target.client().Put(w.boundedContext(), "after", "the refusal"); err == nil {
		w.t.Error("the keyspace takes writes after a refused switch")
	}
}

func (w *migration) requireFenced() {
	w.t.Helper()
	_, err := w.source.client().Put(w.boundedContext(), "forgotten", "writer")
	if !errors.Is(err, rpctypes.ErrCorrupt) {
		w.t.Errorf("a put at the source: %v, want %v", err, rpctypes.ErrCorrupt)
	}
}
