//go:build integration

package disaster

import (
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

func TestLostSettingAsideIsReported(t *testing.T) {
	viewOf := func(g catalog.Group) *catalog.View {
		v := &catalog.View{}
		v.Groups = []catalog.Group{{}, g}
		return v
	}
	aside := func(name string, until int64) catalog.Group {
		return catalog.Group{ID: 5, Name: name, FormerName: "a", Until: until, Access: catalog.Access{Suspended: true}}
	}
	inUse, kept := catalog.Group{ID: 5, Name: "a"}, aside("a-replaced-5", catalog.Forever)
	for want, c := range map[string]struct{ live, later catalog.Group }{
		"the setting aside of keyspace a": {inUse, kept},
		"the deletion of keyspace a":      {inUse, aside("a-deleted-5", 1)},
		"the end of the expiry":           {aside("a-replaced-5", 1), kept},
	} {
		changes := new(Bucket).lostGroupChanges(viewOf(c.live), viewOf(c.later))
		if len(changes) != 1 || !strings.HasPrefix(changes[0].what, want) {
			t.Errorf("the changes are %v, want %s", changes, want)
		}
	}
}

func TestAFailedRestrictionHoldsBackOnlyWhatItConcerns(t *testing.T) {
	suspension := NewBackup(nil, BackupOptions{}).lostAccessChanges("a", catalog.Access{}, catalog.Access{Suspended: true})
	revocation := func(kind, name string) lostChange {
		later := &catalog.View{}
		later.Groups = []catalog.Group{{Access: catalog.Access{
			Revoked: []catalog.Revocation{{Kind: kind, Name: name, Until: math.MaxInt32}},
		}}}
		live := &catalog.View{}
		live.Groups = []catalog.Group{{}}
		return new(Bucket).lostRevocations(live, later)[0]
	}
	for _, c := range []struct {
		change lostChange
		want   []wire.GroupID
	}{
		{suspension[0], []wire.GroupID{1}},
		{revocation(catalog.RevokedKeyspace, "b"), []wire.GroupID{2}},
		{revocation(catalog.RevokedSerial, "abc"), []wire.GroupID{1, 2, 3}},
	} {
		b := NewBackup(nil, BackupOptions{})
		c.change.repeat = func(context.Context) error { return errors.New("refused") }
		if _, err := b.repeatChanges(t.Context(), []lostChange{c.change}); err == nil {
			t.Errorf("%s has not failed", c.change.what)
		}

		groups := []*ops.GroupRecovery{{Group: 1, Keyspace: "a"}, {Group: 2, Keyspace: "b"}, {Group: 3}}
		b.HoldBack(groups)
		var held []wire.GroupID
		for _, g := range groups {
			if strings.Contains(g.Problem, c.change.what) {
				held = append(held, g.Group)
			}
		}
		if !slices.Equal(held, c.want) {
			t.Errorf("%s holds back the groups %v, want %v", c.change.what, held, c.want)
		}
	}
}

// Otherwise a restriction that the cluster always rejects would keep its keyspaces down for good.
func TestOnlyARejectedRestrictionCanBeGivenUp(t *testing.T) {
	for class, wantHeld := range map[protocol.Class]bool{
		protocol.ClassUnavailable:  true,
		protocol.ClassPrecondition: false,
	} {
		b := NewBackup(nil, BackupOptions{})
		b.acceptsLoss = true
		fail := func(context.Context) error { return &client.Error{Class: class} }
		notes, err := b.repeatChanges(t.Context(), []lostChange{{what: "a revocation", repeat: fail}})
		g := &ops.GroupRecovery{Keyspace: "a"}
		b.HoldBack([]*ops.GroupRecovery{g})
		if (err != nil) != wantHeld || (g.Problem != "") != wantHeld || (len(notes) == 0) != wantHeld {
			t.Errorf("after a failure of class %v: %q, %v, and the problem %q", class, notes, err, g.Problem)
		}
	}
}
