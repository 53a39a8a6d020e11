package mvcc

import (
	"errors"
	"slices"

	"flotilla"
	"flotilla/internal/sys/fileutil"
	"flotilla/mvcc/internal/tree"
)

// errOverflow ends the attempt to apply a batch in memory.
var errOverflow = errors.New("the changes of a batch do not fit in memory")

// overflow bounds the memory that the changes of a batch take. The length of its commands says
// nothing about that: a few bytes delete a million keys, or repeat a large value with ignore_value.
// A batch that outgrows the limit is dropped and applied again by applyLarge, which writes its
// changes to the file as it goes.
type overflow struct {
	limit   int64     // of the draft's layer
	to      *Store    // nil unless the draft may write its file
	written int64     // bytes of the layers that went there
	last    int64     // bytes of the last of them
	before  *tree.Map // the data before the current command, if some of its changes went there

	// For the meter.
	base      int64 // bytes of the layer that earlier batches have made
	staged    int64 // the last total that Meter.Stage was told
	minSpill  int64 // the size from which changes go to the file for lack of memory
	mustSpill bool  // they must go there now
}

// stageStep is how far the changes of a batch may grow between two calls of Meter.Stage. The first
// step is not worth a call.
const stageStep = 64 << 10

// minSpillPart is the fraction of Options.FlushBytes that a batch keeps in memory however little
// there is. It is small because hundreds of keyspaces may apply at once.
const minSpillPart = 8

// stage notifies the meter of a change of about that many bytes, before it is made.
func (d *draft) stage(bytes int) {
	o := &d.overflow
	made := d.data.Recent.Bytes - o.base
	if total := made + int64(bytes); d.meter != nil && total > max(o.staged, stageStep) {
		o.staged = total + stageStep
		o.mustSpill = !d.meter.Stage(o.staged) && made >= o.minSpill
	}
}

// applyLarge applies a batch straight to the file, as one commit.
func (m *Machine) applyLarge(batch []flotilla.Command, meter Meter) ([][]byte, error) {
	m.fileMu.Lock()
	defer m.fileMu.Unlock()
	if err := m.catchUp(); err != nil {
		return nil, err
	}

	for m.rewrite != nil { // its copy would miss the batch
		_ = m.rewriteSlice() // a failure ends it too, and Tick begins another
	}
	if v := m.view.Load(); v.data.Stored.File == nil {
		err := m.withFile(func(*draft) error {
			return m.commit(tree.Version{}, tree.Layer{}, v.head, v.sweep)
		})
		if err != nil {
			return nil, err
		}
	}

	// The node tries again with each tick. Each failed attempt would fill the disk once more, and
	// stop the log of all other keyspaces.
	if err := m.store.checkFreeSpace(m.plan.largeNeeds); err != nil {
		return nil, m.classify(err)
	}
	return m.applyBatch(batch, meter, true)
}

// commitLarge makes d durable, or sets d.data.Err.
func (m *Machine) commitLarge(d *draft) {
	d.spillLayer()
	if d.data.Err == nil {
		d.data.Err = commitWithMetadata(d.data.Stored, d.head, d.sweep)
	}
	m.plan.largeNeeds = 0
	if d.data.Err != nil {
		reached := m.fileBytes()
		d.data.Stored.File.Revert()
		if fileutil.IsDiskFull(d.data.Err) {
			m.plan.largeNeeds = reached - m.fileBytes() + d.overflow.last
		}
		return
	}
	m.stored = d.head
	m.addSweepWork(d.overflow.written)
}

// spillIfFull is called after a change, and outside of any scan.
func (d *draft) spillIfFull() {
	if d.data.Recent.Bytes > d.overflow.limit || d.overflow.mustSpill {
		d.spillLayer()
	}
}

// spillLayer moves the draft's layer to the file without a commit, or sets d.data.Err.
func (d *draft) spillLayer() {
	o, layer := &d.overflow, d.data.Recent
	if d.data.Err != nil {
		return
	} else if o.to == nil {
		d.data.Err = errOverflow
		return
	}

	stored, err := o.to.merge(d.data.Stored, layer.Changes(), layer.Bytes)
	if err == nil {
		err = stored.SyncAndVerify() // one large sync at the end would delay the syncs of the log
	}

	o.before = new(d.beforeCommand())
	o.written = o.written + layer.Bytes
	o.last = layer.Bytes
	o.base = 0
	o.staged = 0
	o.mustSpill = false
	d.data = tree.Reader{Map: tree.Map{Stored: stored}, Err: err}
	d.undo = d.undo[:0]
}

// beforeCommand returns the data without the current command's changes. The caller must
// replace d.data.
func (d *draft) beforeCommand() tree.Map {
	if d.overflow.before != nil {
		return *d.overflow.before
	}
	for _, u := range slices.Backward(d.undo) {
		d.data.Recent.Undo(u)
	}
	return d.data.Map
}
