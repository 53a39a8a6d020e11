package keyspaces

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	"flotilla"
	"flotilla/internal/admin/carry"
	"flotilla/internal/format/property"
	"flotilla/internal/format/state"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc"
	"flotilla/mvcc/etcdfile"
	"flotilla/raft/wire"
)

// regrantedTTL is the TTL, in seconds, for the leases that a copy has to grant again. A copy at
// an earlier revision can have keys whose lease has ended since, and whose original TTL is not
// known any more.
const regrantedTTL = 60

// copyRequest asks a node with a replica of From to make a keyspace of it.
type copyRequest struct {
	From     flotilla.GroupID
	Name     string
	Revision int64
}

// Copy creates the keyspace name with all that the keyspace original contains: keys, history,
// leases, users and quota. With a revision other than 0, keys and history are as of then, and
// leases and users as of now. A node with a replica does the work, so the data travels only to the
// voters of the copy.
func (lc *Lifecycle) Copy(
	ctx context.Context,
	original, name string,
	revision int64,
) (imported flotilla.Imported, _ error) {
	from, err := lc.admin.FindKeyspace(ctx, original)
	if err == nil {
		err = lc.checkCanCreate(ctx, name, lc.admin.View().ProvenanceOfCopy(from, name))
	}
	if err != nil {
		return imported, err
	}
	if revision < 0 {
		return imported, &wire.Error{Code: wire.CodeBadRequest, Detail: fmt.Sprintf("revision %d", revision)}
	}
	for since := time.Now(); ; {
		// serveCopy does the work. Repeat the call while the original has no leader.
		imported, err = callReplica(ctx, lc.host, from, copyService, copyRequest{from, name, revision})
		if flotilla.CodeOf(err) != wire.CodeNoLeader ||
			time.Since(since) > lc.node.leaderWait(from) ||
			syncutil.Sleep(ctx, exportRetryDelay) != nil {
			return imported, err
		}
	}
}

// serveCopy makes the copy that q asks for, from this node's replica.
func (lc *Lifecycle) serveCopy(ctx context.Context, _ flotilla.NodeID, q copyRequest) (flotilla.Imported, error) {
	machine, err := lc.node.caughtUp(ctx, q.From)
	if err != nil {
		return flotilla.Imported{}, err
	}
	capture, err := lc.node.captureWithTrueTTLs(ctx, q.From, machine)
	if err != nil {
		return flotilla.Imported{}, err
	}
	defer capture.Close()

	original, _ := lc.host.View().FindGroup(q.From)
	provenance := lc.host.View().ProvenanceOfCopy(q.From, q.Name)
	produce := func(ctx context.Context, w io.Writer) (etcdfile.Summary, error) {
		summary, err := writeCopy(ctx, w, machine, capture, q.Revision)
		summary.Notes = append(summary.Notes, carry.TenantNotes(property.Copy, original)...)
		return summary, err
	}
	if lc.givesNameBack(q.Name, provenance) {
		produce = raisedAbove(machine.Summary().Revision, produce)
	}
	return lc.create(ctx, q.Name, provenance, produce)
}

// writeCopy writes a capture of machine as of a revision, or as it is if revision is 0.
func writeCopy(
	ctx context.Context,
	w io.Writer,
	machine *mvcc.Machine,
	capture mvcc.Capture,
	revision int64,
) (summary etcdfile.Summary, err error) {
	write := func(_ context.Context, w io.Writer) (etcdfile.Summary, error) {
		_, err := capture.WriteTo(w)
		return etcdfile.Summary{}, err
	}
	if machine.Fenced() {
		write = unfenced(write)
	}

	revision = cmp.Or(revision, capture.Revision)
	// Find the leases that had keys at that revision, and have ended since. The copy grants them
	// again, because its keys refer to them.
	var endedLeases []state.Lease
	if revision < capture.Revision {
		_, err := piped(ctx, write, func(r io.Reader) (err error) {
			endedLeases, err = state.LostLeases(r, revision, regrantedTTL)
			return err
		})
		if err != nil {
			return summary, err
		}
	}

	rewind := func(h *state.Head) error {
		if revision > h.Revision || revision < h.Compacted {
			return &wire.Error{Code: wire.CodeConflict, Detail: fmt.Sprintf(
				"the keyspace has the revisions %d to %d; one before those can be restored from the backup",
				max(h.Compacted, 1),
				h.Revision,
			)}
		}
		h.Revision = revision
		return nil
	}
	writeRewound := edited(write, rewind, endedLeases...)
	summary, err = writeRewound(ctx, w)
	if len(endedLeases) > 0 {
		summary.Notes = append(summary.Notes, fmt.Sprintf(
			"leases that had keys then and have expired or were revoked since are granted again for %d "+
				"s: %d in all",
			regrantedTTL,
			len(endedLeases),
		))
	}
	return summary, err
}
