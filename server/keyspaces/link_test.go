//go:build integration

package keyspaces_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

// atEOF calls a function when a reader is first used up.
type atEOF func()

func (f atEOF) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

func TestLifecycleOfALinkedKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var free atomic.Int64
		free.Store(1 << 40)
		node := etcdtest.Simulate(t, etcdtest.Options{
			Nodes:     1,
			FreeSpace: func(string) (int64, error) { return free.Load(), nil },
		}).Node(1)
		n, admin, ctx := node.Keyspaces, admintest.Of(node.Host), t.Context()
		check := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		runs := make(chan context.Context, 10)
		n.RunLinks(func(ctx context.Context, _ flotilla.GroupID, _ flotilla.Term, _ bool) {
			runs <- ctx
			<-ctx.Done()
		})
		var saved bytes.Buffer
		check(admin.Lifecycle.Export(ctx, "default", &saved))
		snapshot := func() io.Reader { return bytes.NewReader(saved.Bytes()) }
		nowhere := linkwire.Source{Endpoints: []string{"http://127.0.0.1:1"}}
		empty, err := n.Lifecycle().ImportLinked(ctx, "copy", nil, 0, nowhere, 7, catalog.Provenance{})
		check(nil, err)
		first := <-runs
		_, err = admin.Lifecycle.Export(ctx, "copy", io.Discard)
		if flotilla.CodeOf(err) != flotilla.CodeConflict {
			t.Errorf("an export before the first copy: %v", err)
		}

		imported, err := n.Lifecycle().CopyAgain(first, empty.Group, snapshot(), 7, nil)
		check(nil, err)
		g, second := imported.Group, <-runs
		change := func(c linkwire.Change) {
			if _, _, err := n.ChangeLink(ctx, g, 0, c); err != nil {
				t.Errorf("%+v: %v", c, err)
			}
		}
		users, err := n.UsersOf(ctx, g, snapshot(), 5)
		check(nil, err)
		// longer than the grace after an election
		check(n.Replay(ctx, g, 0, append(users, linkwire.Leases([]linkwire.Lease{{ID: 1, TTL: 100}}, nil)...)...))
		free.Store(1 << 20)
		time.Sleep(15 * time.Second)
		_, err = n.Replay(ctx, g, 0, linkwire.Leases([]linkwire.Lease{{ID: 2, TTL: 20}}, nil)...)
		if flotilla.CodeOf(err) != flotilla.CodeStorage {
			t.Errorf("a replay on a full disk: %v", err)
		}

		free.Store(1 << 40)
		time.Sleep(15 * time.Second)

		copied, err := admin.Lifecycle.Copy(ctx, "copy", "twin", 0)
		if l, _ := n.LocalLink(copied.Group); err != nil || l.State != linkwire.None {
			t.Errorf("a copy has the link %+v: %v", l, err)
		}

		_, err = admin.Lifecycle.Restore(ctx, "copy", snapshot(), flotilla.RestoreOptions{Replace: true})
		if flotilla.CodeOf(err) != flotilla.CodeConflict {
			t.Errorf("a restore over a follower: %v", err)
		}

		// as a leader leaves it that dies while it copies
		change(linkwire.Change{Step: linkwire.Seal, Successor: 999})
		promote := atEOF(func() { change(linkwire.Change{Step: linkwire.Promote, Attempt: 1, Bump: 10}) })
		_, err = n.Lifecycle().CopyAgain(ctx, g, io.MultiReader(snapshot(), promote), 7, nil)
		if !errors.Is(err, mvccwire.ErrLinkChanged) {
			t.Errorf("a copy that a promotion overtakes: %v", err)
		}

		view := node.Host.View()
		if view.NameOf(g) != "copy" || len(view.Keyspaces()) != 3 || first.Err() == nil || second.Err() != nil {
			t.Fatalf("keyspaces %v; the runs: %v, %v", view.Keyspaces(), first.Err(), second.Err())
		}

		change(linkwire.Change{Step: linkwire.Finish, Attempt: 1})
		for _, want := range []int64{1, 0} {
			time.Sleep(80 * time.Second)
			if n.Store().Lookup(g).Summary().Leases != want || second.Err() == nil {
				t.Errorf("want %d leases, and the run ended: %+v, %v",
					want, n.Store().Lookup(g).Summary(), second.Err())
			}
		}
	})
}

func TestANewCopyKeepsAQuotaThatWasSetWhileItWasMade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const quota = 777 << 20
		node := etcdtest.Simulate(t, etcdtest.Options{Nodes: 1}).Node(1)
		n, admin, ctx := node.Keyspaces, admintest.Of(node.Host), t.Context()
		n.RunLinks(func(ctx context.Context, _ flotilla.GroupID, _ flotilla.Term, _ bool) { <-ctx.Done() })
		var saved bytes.Buffer
		_, err := admin.Lifecycle.Export(ctx, "default", &saved)
		testenv.NoError(t, err)
		nowhere := linkwire.Source{Endpoints: []string{"http://127.0.0.1:1"}}
		empty, err := n.Lifecycle().ImportLinked(ctx, "copy", nil, 0, nowhere, 7, catalog.Provenance{})
		testenv.NoError(t, err)

		setQuota := atEOF(func() {
			if err := admin.SetKeyspaceQuota(ctx, "copy", quota); err != nil {
				t.Error(err)
			}
		})
		made, err := n.Lifecycle().CopyAgain(ctx, empty.Group, io.MultiReader(&saved, setQuota), 7, nil)
		testenv.NoError(t, err)
		if got := n.Store().Lookup(made.Group).Summary().Quota; got != quota {
			t.Errorf("the new copy has the quota %d, want %d", got, quota)
		}
	})
}
