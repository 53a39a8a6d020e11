package kept

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/replica/aside"
	"flotilla/raft/wire"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func writeFiles(t *testing.T, dir string, files map[string][]byte) {
	t.Helper()
	for name, content := range files {
		path := filepath.Join(dir, name)
		must(t, os.MkdirAll(filepath.Dir(path), 0o700))
		must(t, os.WriteFile(path, content, 0o600))
	}
}

// folderFiles has files that end inside a part, span several, are empty, and have a hole.
var folderFiles = map[string][]byte{
	"keyspaces/1.tree": bytes.Repeat([]byte("0123456"), 100_000),
	"keyspaces/2.tree": append(make([]byte, 3*ops.AsidePartBytes), "end"...),
	"keyspaces/3.tree": append([]byte("begin"), make([]byte, 2*ops.AsidePartBytes)...),
	"starts":           {},
}

// newKeeper returns a Keeper whose directory has the folder aside/1. Its keyspaces are on a volume
// of their own.
func newKeeper(t *testing.T) *Keeper {
	dir := t.TempDir()
	must(t, os.Symlink(t.TempDir(), filepath.Join(dir, "keyspaces")))
	writeFiles(t, dir, folderFiles)
	_, err := aside.Move(dir, aside.Superseded, "keyspaces", "starts")
	must(t, err)
	view := threeNodes()
	k := New(Config{Dir: dir, Keyspaces: true, View: func() *catalog.View { return view }})
	t.Cleanup(k.Close)
	return k
}

func items(t *testing.T, k *Keeper) []ops.Aside {
	t.Helper()
	all, err := ListNode(t.Context(), k, ops.AsideQuery{})
	must(t, err)
	return all
}

func request(a ops.Aside) ops.AsideRequest { return ops.AsideRequest{Path: a.Path, Stamp: a.Stamp} }

func wantRefusal(t *testing.T, err error, part string) {
	t.Helper()
	if wire.CodeOf(err) != wire.CodeConflict || !strings.Contains(err.Error(), part) {
		t.Fatalf("got %v, want a refusal with %q", err, part)
	}
}

func TestOnlyKeptFilesAreListedAndDiscarded(t *testing.T) {
	k := newKeeper(t)
	keptFiles := []string{
		"diverged/1.state", "diverged/1.txt", "keyspaces/1.tree.foreign-ab12-5-70", "machines/found-0a1b",
	}
	liveFiles := []string{"diverged/1.out", "keyspaces/1.tree", "keyspaces/1.tree.damaged", "machines/1", "catalog.db"}
	for _, name := range slices.Concat(keptFiles, liveFiles) {
		writeFiles(t, k.cfg.Dir, map[string][]byte{name: []byte("data")})
	}

	for _, name := range append(liveFiles, "", ".", "aside", "aside/1/keyspaces", "aside/1/../../catalog.db") {
		_, err := k.Discard(t.Context(), ops.AsideRequest{Path: name})
		wantRefusal(t, err, "nothing is set aside")
		_, err = k.Open(t.Context(), ops.AsideRequest{Path: name})
		wantRefusal(t, err, "nothing is set aside")
	}

	var discarded []string
	for _, item := range items(t, k) {
		_, err := k.Discard(t.Context(), request(item))
		must(t, err)
		discarded = append(discarded, item.Path)
	}
	if want := append([]string{"aside/1"}, keptFiles...); !slices.Equal(discarded, want) {
		t.Errorf("listed %v, want %v", discarded, want)
	}
	if left := items(t, k); len(left) > 0 {
		t.Errorf("%v is left", left)
	}
	for _, name := range liveFiles {
		_, err := os.Stat(filepath.Join(k.cfg.Dir, name))
		must(t, err)
	}
}

func TestFolderIsInspectedOnce(t *testing.T) {
	k := newKeeper(t)
	if got := items(t, k)[0]; len(got.Groups) != 3 || got.Reason != "superseded" || got.Problem != "" {
		t.Fatalf("got %+v", got)
	}
	first := k.entries[0].contents
	items(t, k)
	if k.entries[0].contents != first {
		t.Error("the folder was read again")
	}
}

func TestCopyIsExact(t *testing.T) {
	k := newKeeper(t)
	target := filepath.Join(t.TempDir(), "copy")
	contents, err := Copy(t.Context(), k, ops.AsideRequest{Path: "aside/1"}, target, nil)
	must(t, err)
	for name, want := range folderFiles {
		if got, err := os.ReadFile(filepath.Join(target, name)); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s has %d bytes, which differ from its %d: %v", name, len(got), len(want), err)
		}
	}
	if len(contents.Catalog) == 0 {
		t.Error("a folder without a catalog has not got the node's")
	}

	if _, err := Copy(t.Context(), k, ops.AsideRequest{Path: "aside/1"}, target, nil); !errors.Is(err, fs.ErrExist) {
		t.Errorf("a second copy to that place gives %v", err)
	}
	_, err = k.Discard(t.Context(), request(items(t, k)[0]))
	must(t, err) // the copy has given its ticket back
}

// cutOff fails from the second part on.
type cutOff struct{ *Keeper }

var errCutOff = errors.New("cut off")

func (c cutOff) Read(ctx context.Context, q ops.AsidePartRequest) (ops.AsidePart, error) {
	if q.Offset > 0 {
		return ops.AsidePart{}, errCutOff
	}
	return c.Keeper.Read(ctx, q)
}

func TestBrokenCopyLeavesNothing(t *testing.T) {
	parent := t.TempDir()
	from := cutOff{newKeeper(t)}
	_, err := Copy(t.Context(), from, ops.AsideRequest{Path: "aside/1"}, filepath.Join(parent, "copy"), nil)
	if left, _ := os.ReadDir(parent); !errors.Is(err, errCutOff) || len(left) > 0 {
		t.Errorf("got %v, and %v is left", err, left)
	}
}

func TestDiscardWaitsForASave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKeeper(t)
		q := request(items(t, k)[0])
		ticket, err := k.Open(t.Context(), q)
		must(t, err)
		part := ops.AsidePartRequest{Ticket: ticket.Ticket}
		for range 3 {
			time.Sleep(transferIdle - time.Second)
			_, err = k.Discard(t.Context(), q)
			wantRefusal(t, err, "is being saved")
			_, err = k.Read(t.Context(), part)
			must(t, err)
		}

		time.Sleep(transferIdle)
		_, err = k.Discard(t.Context(), q)
		must(t, err)
		_, err = k.Read(t.Context(), part)
		wantRefusal(t, err, "repeat it")
	})
}

func TestDiscardRefusesWhatWasNotShown(t *testing.T) {
	k := newKeeper(t)
	q := request(items(t, k)[0])
	must(t, os.Chtimes(k.fullPath(q.Path), time.Time{}, time.Unix(1, 0)))
	_, err := k.Discard(t.Context(), q)
	wantRefusal(t, err, "has changed")
	if len(items(t, k)) != 1 {
		t.Error("the folder is gone")
	}
}

func TestLongListComesInSeveralReplies(t *testing.T) {
	k := newKeeper(t)
	items(t, k)
	long := &contents{}
	for id := range wire.GroupID(maxListedGroups + 5) {
		long.groups = append(long.groups, heldGroup{id: id + 100})
	}
	k.Close() // so that no scan replaces the entries
	k.entries = nil
	for name := range strings.FieldsSeq("a b c d e f g h") {
		k.entries = append(k.entries, entry{path: name, contents: long})
	}

	first, err := k.List(t.Context(), ops.AsideQuery{})
	must(t, err)
	if _, err := ops.ListAside.EncodeReply(first); err != nil || !first.More {
		t.Errorf("the first reply has %d items: %v", len(first.Items), err)
	}
	if all := items(t, k); len(all) != len(k.entries) || all[0].Omitted != 5 {
		t.Errorf("got %d items, and %d groups are left out of the first", len(all), all[0].Omitted)
	}
}

// lonelyHost is a node whose calls all fail as they do at a node that is down.
type lonelyHost struct{ view *catalog.View }

func (h lonelyHost) View() *catalog.View { return h.view }

func (lonelyHost) Call(context.Context, wire.NodeID, string, []byte) ([]byte, error) {
	return nil, &wire.Error{Code: wire.CodeUnreachable}
}

func TestSurveySaysWhyANodeWasNotAsked(t *testing.T) {
	view := threeNodes()
	found, err := AskAll(t.Context(), Relay{lonelyHost{view}}, ops.AsideQuery{})
	must(t, err)
	if len(found.Unasked) != 3 {
		t.Fatalf("got %v", found.Unasked)
	}
	wantRefusal(t, found.Unasked[2].Err, "node 3 is not connected")
}
