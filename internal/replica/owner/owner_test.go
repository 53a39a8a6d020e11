package owner

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

var self = catalog.Identity{ClusterID: wire.ClusterID{0xab}, NodeID: 2, Generation: 0x17}

func TestStoredNamesNeverChange(t *testing.T) {
	const name = "node-2-of-ab000000000000000000000000000000-0000000000000017"
	dir := t.TempDir()
	testenv.Must(t, errors.Join(Mark(dir, self), StoreProof(dir, self, 5), MembershipIn(dir, 2).Store(self)))
	for file, want := range map[string]string{
		"owner-" + name: "", "marked-folders": name + " 5\n", "member-2": name + "\n",
	} {
		if got, err := os.ReadFile(filepath.Join(dir, file)); err != nil || string(got) != want {
			t.Errorf("%s has %q, %v; want %q", file, got, err, want)
		}
	}
}

func TestFolderIntoWhichAnotherWasCopiedIsForeign(t *testing.T) {
	folder, other := filepath.Join(t.TempDir(), "snap"), self
	other.Generation++
	testenv.Must(t, Mark(folder, self))
	if isMarked, err := Check(folder, self); !isMarked || err != nil || MayHoldFiles(folder) {
		t.Errorf("an own empty folder gives %t, %v, and holds files: %t", isMarked, err, MayHoldFiles(folder))
	}

	testenv.Must(t, Mark(folder, other))
	if _, err := Check(folder, self); !errors.As(err, new(*ForeignError)) {
		t.Errorf("two marks give %v", err)
	}

	testenv.Must(t, Unmark(folder))
	if isMarked, err := Check(folder, self); isMarked || err != nil {
		t.Errorf("no mark gives %t, %v", isMarked, err)
	}
}

func TestDamagedNoteStillShowsAMember(t *testing.T) {
	note := MembershipIn(t.TempDir(), self.NodeID)
	if note.IsOfAnother(self) {
		t.Error("a node without a note has been a member")
	}
	testenv.Must(t, note.Store(self))
	if note.IsOfAnother(self) {
		t.Error("the directory's own note is another's")
	}
	testenv.Must(t, os.WriteFile(string(note), nil, 0o600))
	if !note.IsOfAnother(self) {
		t.Error("an empty note counts as none")
	}
}
