//go:build integration

package crossings

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
)

// A node may have its keyspaces on a volume of their own. When its root disk goes back to an image,
// its catalog and its log are older than the files on that volume.

// revertRootDisks starts nodes on their images, but with the keyspace files that they have now.
// Those have all that a running replica serves, so the ledger gives up none of that, even if no
// reader finds it.
func (a *accidentSite) revertRootDisks(ids ...flotilla.NodeID) {
	a.flush()
	inFiles, served := maps.Clone(a.owed), a.servedKeys()
	maps.DeleteFunc(inFiles, func(key string, _ *owedKey) bool { return served[key] == nil })
	a.stop(ids...)
	if slices.ContainsFunc(ids, a.hasImageOfAnotherFounding) {
		// That is no earlier state of this root disk, and the node would refuse its keyspace files.
		a.note("(as whole disks)")
		a.revert(ids...)
		return
	}
	a.inject(func() {
		for _, id := range ids {
			d := a.disks[id]
			volume := filepath.Join(d.image, flotilla.KeyspaceDir)
			a.must(os.RemoveAll(volume))
			if err := os.Rename(filepath.Join(d.dir, flotilla.KeyspaceDir), volume); !os.IsNotExist(err) {
				a.must(err)
			}
			a.must(os.RemoveAll(d.dir))
			a.must(os.Rename(d.image, d.dir))
			d.image = ""
		}
	})
	maps.Copy(a.owed, inFiles)
	a.start(ids...)
}

// hasImageOfAnotherFounding reports whether the cluster of a stopped node was founded again since
// its image was taken.
func (a *accidentSite) hasImageOfAnotherFounding(id flotilla.NodeID) bool {
	then, errThen := catalog.Inspect(filepath.Join(a.disks[id].image, "catalog.db"), 0)
	now, errNow := catalog.Inspect(filepath.Join(a.disks[id].dir, "catalog.db"), 0)
	return errThen == nil && errNow == nil && then.Founded() != now.Founded()
}

func hasImages(a *accidentSite) bool { return len(a.withImage()) > 0 }

var oldCatalogAccidents = []accident{
	{"root disks revert", whenever(6, hasImages), func(a *accidentSite) {
		a.revertRootDisks(a.drawSome(a.withImage())...)
	}},
}

// outdateCatalog reverts all root disks to before a keyspace was created. Half of the time, a new
// keyspace then gets its id.
func outdateCatalog(a *accidentSite) {
	createAnew := func() {
		_ = a.try(call(ops.SetAside, ops.KeyspaceRequest{Keyspace: "prod"}))
		a.createKeyspaces()
		a.awaitElections()
	}
	a.suffer("images are taken", a.takeImages)
	a.suffer("prod is created anew", createAnew)
	a.suffer("all root disks revert", func() { a.revertRootDisks(a.members()...) })
	if oneOf(a.crossing, false, true) {
		a.suffer("prod is created anew", createAnew)
	}
	a.suffer("a node would tidy up", func() { a.wait(time.Minute + accidentPatience) })
}
