package source_test

import (
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla/server/link/source"
)

func TestTheFenceMustHoldAtEveryMemberThatAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		members, c := fakeSource(t, 3, source.Config{})
		fenced := refuse(rpctypes.ErrGRPCCorrupt)
		open := refuse(rpctypes.ErrGRPCLeaseNotFound)
		down := refuse(rpctypes.ErrGRPCNoLeader)
		const grace = 100 * time.Millisecond
		for name, want := range map[string]struct {
			members [3]handler
			holds   bool
			kind    source.Kind
		}{
			"all refuse":         {[3]handler{fenced, fenced, fenced}, true, ""},
			"two have restarted": {[3]handler{fenced, fenced, open}, false, ""},
			"two do not answer":  {[3]handler{hang, down, fenced}, true, ""},
			"none answers":       {[3]handler{down, down, down}, false, source.NoLeader},
		} {
			for i, h := range want.members {
				members[i].on("LeaseRevoke", h)
			}
			began := time.Now()
			holds, err := c.RefusesWrites(t.Context(), grace)
			if holds != want.holds || source.KindOf(err) != want.kind || time.Since(began) > grace {
				t.Errorf("%s: %v, %v after %v", name, holds, err, time.Since(began))
			}
		}
	})
}
