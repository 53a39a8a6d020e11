package salvage

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"flotilla/internal/host/starts"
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
func (j *job) findReverted() {
	for _, d := range j.dirs {
		if d.log == nil || d.self.Generation == 0 {
			continue // without a log or an identity, the directory does not count as a voter anyway
		}
		incarnation := d.starts.Own().Incarnation
		if d.view != nil {
			incarnation = d.view.Incarnation
		}
		d.starts.Begin(wire.Start{
			Generation:  d.self.Generation,
			Incarnation: incarnation + 1,
			Commits:     d.log.Commits(),
		})
		for _, other := range j.dirs {
			if err := d.starts.Check(other.self.NodeID, other.starts.Seen(d.self.NodeID)); err != nil {
				d.reverted = true
				j.addNote("%s: %v", d.path, err)
				break
			}
		}
	}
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
