package salvage

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"flotilla/catalog/starts"
	"flotilla/raft/wire"
)

// findReverted marks the directories that are reverted: older copies or clones of a node's
// directory.
//
// Each directory has a record of its own starts, and of the latest point at which it has seen each
// other node. A point is a count of starts (the incarnation) and a count of log commits. If some
// peer has seen a node at a point that the node's own directory never reached, that directory went
// back in time. Running nodes check this when they meet. findReverted does the same offline: it
// simulates a start of each directory (Begin), and checks it against what every directory has seen
// of that node.
func (j *job) findReverted(context.Context) error {
	records := make([]starts.Record, len(j.dirs))
	for i, d := range j.dirs {
		records[i] = j.readStarts(d)
	}

	for i, d := range j.dirs {
		if d.log == nil {
			continue // without a log, the directory does not count as a voter anyway
		}
		self, own := d.view.Identity, &records[i]
		own.Begin(wire.Start{
			Generation:  self.Generation,
			Incarnation: d.view.Incarnation + 1,
			Commits:     d.log.Commits(),
		})
		for k, other := range j.dirs {
			if err := own.Check(other.view.Identity.NodeID, records[k].Seen(self.NodeID)); err != nil {
				d.reverted = true
				j.addNote("%s: %v", d.path, err)
				break
			}
		}
	}
	return nil
}

// readStarts returns the record of starts in d. A missing or unreadable file counts as an
// empty record.
func (j *job) readStarts(d *directory) (r starts.Record) {
	path := filepath.Join(d.path, starts.FileName)
	b, err := os.ReadFile(path)
	if err == nil {
		r, err = starts.Decode(b)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		j.addNote("%s is not used: %v", path, err)
	}
	return r
}
