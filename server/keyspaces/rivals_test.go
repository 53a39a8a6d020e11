//go:build integration

package keyspaces

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/host/probe"
	"flotilla/internal/host/steward"
	"flotilla/internal/inside"
	"flotilla/internal/testutil/testenv"
	"flotilla/kv"
	"flotilla/mvcc"
)

// rivalry is a node during a restore of the keyspace "a". Its Lifecycle reaches group 0 through
// the rivalry, which lets another operator's commands in between.
type rivalry struct {
	steward.Meta
	t     *testing.T
	real  *steward.Admin
	probe probe.Node
	lc    *Lifecycle
	// live has the name, and successor is ready to take it.
	live, successor flotilla.GroupID

	// before is called before the first proposal, and afterFreed after the one that frees the name.
	before, afterFreed func()
	// editView, if set, changes each catalog that the Lifecycle sees.
	editView func(*catalog.View)
}

func newRivalry(t *testing.T) *rivalry {
	r := &rivalry{t: t}
	ctx := t.Context()
	dir := t.TempDir()
	cfg := flotilla.Config{
		Dir:        dir + "/data",
		CADir:      dir + "/ca",
		NodeID:     1,
		Listen:     "127.0.0.1:0",
		Bootstrap:  true,
		Groups:     1,
		NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return kv.New() },
	}
	node, err := Open(&cfg, mvcc.Options{})
	testenv.Must(t, err)
	host, err := flotilla.Open(probe.With(ctx, &r.probe), cfg)
	testenv.Must(t, err)
	node.Start(host)
	t.Cleanup(func() { testenv.Must(t, errors.Join(host.Close(context.Background()), node.Close())) })
	testenv.Must(t, host.WaitReady(ctx))

	r.real = inside.Admin(host)
	r.live, err = r.real.CreateKeyspace(ctx, "a")
	testenv.Must(t, err)
	var state bytes.Buffer
	_, err = emptyState(0)(ctx, &state)
	testenv.Must(t, err)
	r.successor, err = r.real.ImportSuccessor(ctx, "a", "a-restoring", &state)
	testenv.Must(t, err)

	rival := *node.Lifecycle()
	rival.admin = steward.New(steward.Config{
		Self:          1,
		Meta:          r,
		Silence:       time.Second,
		Administrable: host.Administrable,
		Keyspaces:     struct{ steward.KeyspaceHost }{},
	}).Admin()
	r.lc = &rival
	return r
}

func (r *rivalry) CatchUp(ctx context.Context) error { return r.real.CatchUp(ctx) }

func (r *rivalry) View() *catalog.View {
	view := *r.real.View()
	if r.editView != nil {
		view.Groups = slices.Clone(view.Groups)
		r.editView(&view)
	}
	return &view
}

func (r *rivalry) ProposeMeta(ctx context.Context, command []byte) ([]byte, error) {
	if rival := r.before; rival != nil {
		r.before = nil
		rival()
	}
	reply, err := r.probe.ProposeMeta(ctx, command)
	if _, isTaken := r.View().Keyspace("a"); !isTaken && r.afterFreed != nil {
		r.afterFreed()
		r.afterFreed = nil
	}
	return reply, err
}

func (r *rivalry) mustApply(c catalog.Change) {
	r.t.Helper()
	reply, err := r.probe.ProposeMeta(r.t.Context(), c.Append(nil))
	testenv.Must(r.t, err)
	if result, err := catalog.ParseResult(reply); err != nil || result.Outcome.Refused() {
		r.t.Fatalf("%T gives %v, %v", c, result.Outcome, err)
	}
}

// finishRestore gives the name to the successor.
func (r *rivalry) finishRestore() {
	r.mustApply(catalog.Swap{ID: r.successor, Old: r.live, Name: "a", OldName: "a-replaced", Until: 1})
}

func TestSettingAsideSparesTheNextOwnerOfTheName(t *testing.T) {
	r := newRivalry(t)
	r.afterFreed = func() {
		r.mustApply(catalog.ReuseName{Name: "a"})
		r.mustApply(catalog.Swap{ID: r.successor, Name: "a", OldName: "unused", Until: 1})
	}
	keptAs, err := r.lc.SetAside(t.Context(), "a")
	testenv.Must(t, err)
	if v := r.View(); keptAs != v.NameOf(r.live) || v.NameOf(r.successor) != "a" {
		t.Errorf("the reply is %s, and the keyspaces are %v", keptAs, v.Keyspaces())
	}
}

func TestSettingAsideFollowsTheNameToARestoredKeyspace(t *testing.T) {
	r := newRivalry(t)
	r.before = r.finishRestore
	keptAs, err := r.lc.SetAside(t.Context(), "a")
	testenv.Must(t, err)
	if v := r.View(); keptAs != v.NameOf(r.successor) {
		t.Errorf("the reply is %s, and the keyspaces are %v", keptAs, v.Keyspaces())
	}
}

func TestASuspensionFollowsTheNameToARestoredKeyspace(t *testing.T) {
	r := newRivalry(t)
	r.before = r.finishRestore
	testenv.Must(t, r.lc.SetSuspended(t.Context(), "a", true))
	if g, _ := r.View().FindGroup(r.successor); g.Name != "a" || !g.Access.Suspended {
		t.Errorf("the suspension was acknowledged, and the restored keyspace lacks it: %+v", g)
	}
}

func TestNothingIsDeletedWithoutRoomForItsRevocation(t *testing.T) {
	r := newRivalry(t)
	testenv.Must(t, r.real.Revoke(t.Context(), catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "other"}))
	r.editView = func(v *catalog.View) {
		page := v.ClusterAccess().RevokedNames
		v.Groups[0].Access.RevokedNames = slices.Repeat(page, v.Usage(time.Now()).RevokedNames.Limit/page.Bytes()+1)
	}
	r.before = func() { t.Error("the deletion has made a proposal") }
	_, err := r.lc.DeleteAndRevoke(t.Context(), "a", steward.Force)
	if !strings.Contains(fmt.Sprint(err), "kept for `flotilla cert revoke`") {
		t.Errorf("the deletion has ended with %v", err)
	}
}
