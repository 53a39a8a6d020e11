//go:build integration

package crossings

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/replica/kept"
	"flotilla/internal/operator/asidesave"
	"flotilla/snapshotstream/archive"
)

// clearFolder names the step that saves a folder which a node has set aside, and discards it.
const clearFolder = "aside save and discard"

var asideSteps = []crossingStep{
	{"set aside", rows(ops.SetAside.Op), onTenant(2, (*crossing).works), (*crossing).setAside},
	{
		clearFolder,
		rows(ops.ListAside.Op, ops.SaveAside.Op, ops.ReadAside.Op, ops.DiscardAside.Op),
		when(20, func(w *crossing) bool { return len(w.withFolders()) > 0 }),
		func(w *crossing, _ *tenant) {
			id := w.drawNode(w.withFolders())
			w.must(w.saveAndDiscard(w.ctx(), w.operator(), id, w.drawFolder(id)))
		},
	},
}

// setAside frees a name. For the model that is a deletion, but the ledger gives up no key.
func (w *crossing) setAside(k *tenant) {
	isSaved := w.savesLastPolicy(false)
	w.must(w.give(call(ops.SetAside, k.request())))
	w.freed(k, isSaved)
}

// foldersIn returns the paths of the folders that were set aside in a data directory.
func foldersIn(dir string) []string {
	return filtered(mustValue(filepath.Glob(filepath.Join(dir, "aside", "[0-9]*"))), func(path string) bool {
		return filepath.Ext(path) == ""
	})
}

// withFolders returns the nodes that are up, and have set something aside.
func (w *crossing) withFolders() []flotilla.NodeID {
	return filtered(w.in(up), func(id flotilla.NodeID) bool { return len(foldersIn(w.cluster.Node(id).Dir)) > 0 })
}

// drawFolder returns one of a node's, as the commands name it.
func (w *crossing) drawFolder(id flotilla.NodeID) string {
	path := "aside/" + filepath.Base(oneOf(w, foldersIn(w.cluster.Node(id).Dir)...))
	w.note("%s", path)
	return path
}

// saveFolder is `aside save`. The operator keeps the file, so it is a place of the ledger.
func (w *crossing) saveFolder(
	ctx context.Context,
	operator *client.Client,
	id flotilla.NodeID,
	path string,
) (file string, _ error) {
	file = filepath.Join(mustValue(os.MkdirTemp(w.scratch, "saved-")), "aside.snap")
	_, err := asidesave.Save(ctx, kept.Client{Sender: operator}, asidesave.Request{Node: id, Path: path, File: file})
	if err == nil {
		w.archives = append(w.archives, file)
	}
	return file, err
}

// saveAndDiscard discards a folder once it is saved. The ledger gives up no key for that, because
// the file must have all that the folder had.
func (w *crossing) saveAndDiscard(ctx context.Context, operator *client.Client, id flotilla.NodeID, path string) error {
	nodes := kept.Client{Sender: operator}
	items, err := kept.ListNode(ctx, nodes, ops.AsideQuery{Node: id})
	if err != nil {
		return err
	}
	i := slices.IndexFunc(items, func(item ops.Aside) bool { return item.Path == path })
	if i < 0 {
		return fmt.Errorf("node %d lists %+v, and not %s", id, items, path)
	}
	if _, err := w.saveFolder(ctx, operator, id, path); err != nil {
		return err
	}
	return errOf(nodes.Discard(ctx, ops.AsideRequest{Node: id, Path: path, Stamp: items[i].Stamp}))
}

// eachKeyspaceIn passes the name and the state of each keyspace in an archive to use.
func eachKeyspaceIn(file string, use func(name string, state io.Reader) error) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	saved, err := archive.NewReader(f)
	if err != nil {
		return err
	}
	for {
		state, err := saved.Next()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if g, _ := saved.Catalog().FindGroup(state.Group); g.Kind == catalog.KeyspaceKind {
			if err := use(g.Name, state); err != nil {
				return err
			}
		}
	}
}
