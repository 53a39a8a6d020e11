package steward

import (
	"context"
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/level"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// A node whose clock is fast dates a revocation in the future, and the name's new certificates are
// then refused too. Lowering that time admits certificates, so one node's clock never decides it
// (catalog/DESIGN.md#revocations).

// revokeAndCorrect revokes the certificates of the keyspace r.Name up to now. If a majority of the
// nodes sees an earlier revocation of the name in the future, it lowers that to their present.
func (a *Admin) revokeAndCorrect(ctx context.Context, r catalog.Revocation) error {
	if err := r.Validate(); err != nil {
		return badRequest("%v", err)
	}
	v, err := a.viewToPlanFrom(ctx)
	if err != nil {
		return err
	}
	earlier, _ := v.FindRevocation(r.Kind, r.Name)
	latest := max(earlier.At, v.OwnAfter(r.Name))
	if latest == 0 {
		return a.RevokeName(ctx, r)
	}

	readings := map[wire.NodeID]time.Time{}
	maps.Copy(readings, a.s.clock().OfPeers(ctx))
	readings[a.s.cfg.Self] = a.s.clock().Now()
	now, isAgreed := timeOfMajority(readings, v.Members())
	if !isAgreed {
		now = readings[a.s.cfg.Self]
	}
	if !certauth.IsFuture(latest, now) {
		return a.RevokeName(ctx, r)
	}
	read := time.Now()
	revoke := func() error {
		r.At = uint64(now.Add(time.Since(read)).Unix())
		return a.storeRevocation(ctx, r.Final())
	}
	// The certificates must be revoked even if the correction fails.
	if err := revoke(); err != nil {
		return err
	}
	if err := checkCanCorrect(v, latest, isAgreed); err != nil {
		return err
	}

	var corrections []catalog.Change
	for _, at := range slices.Compact([]uint64{earlier.At, v.OwnAfter(r.Name)}) {
		if certauth.IsFuture(at, now) {
			corrections = append(corrections, catalog.CorrectRevocation{Name: r.Name, From: at, To: uint64(now.Unix())})
		}
	}
	if err := a.proposeInOrder(ctx, corrections); err != nil {
		return err
	}
	// The future time has hidden any revocation that was made since the clocks were read.
	if err := revoke(); err != nil {
		return err
	}
	// As in storeRevocation, which cannot wait for the next second if this node's clock is fast.
	_ = syncutil.Sleep(ctx, time.Unix(int64(r.At)+1, 0).Sub(now.Add(time.Since(read))))
	return nil
}

// timeOfMajority returns the earliest time that a majority of members has not passed. Whatever is
// later lies in the future for all of those. It fails if no majority has a reading.
func timeOfMajority(readings map[wire.NodeID]time.Time, members []wire.NodeID) (_ time.Time, ok bool) {
	var times []time.Time
	for _, id := range members {
		if reading, found := readings[id]; found {
			times = append(times, reading)
		}
	}
	if len(times) <= len(members)/2 {
		return time.Time{}, false
	}
	slices.SortFunc(times, time.Time.Compare)
	return times[len(members)/2], true
}

// checkCanCorrect returns an error if a revocation up to the Unix time at, which is in the future,
// must stay there for now.
func checkCanCorrect(v *catalog.View, at uint64, isAgreed bool) error {
	const stays = "the certificates are revoked, but so are all that are issued until %s, which lies in the future: %s"
	until := time.Unix(int64(at), 0).UTC().Format(time.RFC3339)
	switch {
	case v.Level() < level.Version11:
		return conflictError(stays, until, v.Level().TooLowFor(level.Version11, "correcting that"))
	case !isAgreed:
		return conflictError(stays, until,
			"repeat the command once a majority of the nodes is up, whose clocks must confirm that")
	}
	return nil
}
