package disaster

import (
	"context"
	"fmt"
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/format/stage"
)

// The nodes plan a recovery from their catalog as they have applied it. This file adds notes on
// what that plan cannot show, and what the survivors' status gives reason to expect.

const newerDirectories = "nodes refuse each other's data directories as replaced, so others may have newer writes, " +
	"which a recovery loses: first start every node on the directory from which it last served"

// noteCautions adds those notes. It adds none if the survivors give no status, because a recovery
// must not depend on that.
func (r *run) noteCautions(ctx context.Context) {
	ctx, cancel := r.withRequestTimeout(ctx)
	defer cancel()
	st, err := r.cluster.Survey(ctx)
	if err != nil {
		return
	}

	isRefusal := func(f protocol.Finding) bool { return f.Facts.Step == findings.StartOnLastServed.Name }
	if slices.ContainsFunc(st.Findings, isRefusal) {
		r.mayLackDirectories = true
		r.note(newerDirectories)
	}
	// The swap that ends a restore may be in a survivor's log, without being known as committed.
	for _, k := range st.Keyspaces {
		if at, _ := serving.StageOf(k); at == stage.Building {
			r.note(fmt.Sprintf("a restore was building keyspace %s, and a survivor may have recorded its "+
				"completion: that keyspace then gets its real name, "+
				"and the one that it replaces is called NAME-replaced-GROUP", k.Name))
		}
	}
}

// withCaution adds the note on newer directories to a refusal to give up nodes that answer. That
// advises stopping them, after which no status shows that they were refused.
func (r *run) withCaution(refusal error) error {
	if !r.mayLackDirectories {
		return refusal
	}
	return fmt.Errorf("%w; but %s", refusal, newerDirectories)
}
