package mvcc

import "errors"

// Meter bounds the memory and the processor time of one query, or of one batch of commands. The
// machine calls it from the goroutine of that call. Sizes are totals, in bytes: all that the call
// will then hold.
type Meter interface {
	// Reserve is called before an allocation, and reports whether it is allowed.
	Reserve(total int64) bool
	// Insist is a Reserve that cannot be refused. It is called before an allocation that a command
	// must have.
	Insist(total int64)
	// Stage is called before a batch makes changes, with the total size of the changes that the
	// batch will then have in memory. That total is separate from those of Reserve and Insist. The
	// changes are made whatever Stage returns. False asks the batch to free their memory, by
	// writing them to the file as soon as it has enough of them.
	Stage(total int64) (ok bool)
	// Yield is called between the slices of a long query, and may block. An error ends the query,
	// which returns it.
	Yield() error
}

// ErrNoMemory ends a query because its Meter has refused memory. The query can be repeated once the
// amount that was last refused is available.
var ErrNoMemory = errors.New("the query needs more memory")

// yieldSteps is how many keys or records a query passes between two calls of Meter.Yield. That
// takes 0.1 to 2 ms.
const yieldSteps = 1024

// metering is the part of a draft that reports to the Meter. A draft is the working copy of the
// keyspace on which one query or batch runs. The zero value bounds nothing.
//
// The draft's memory has three parts: the responses to earlier commands of the batch (kept), the
// response that is being built (d.out), and what an operation gathers on the way (scratch).
//
// Processor time is counted in steps, one for each key or record that is passed. After yieldSteps
// of them, the Meter may pause or end a query. It cannot do so to a command, which every replica
// must apply in full.
type metering struct {
	meter   Meter
	isQuery bool
	kept    int64 // bytes of the responses to earlier commands of the batch
	scratch int64 // bytes that the current operation has gathered
	steps   int
	stopped error // from Meter.Yield; data.Err has it too
}

// total returns what the draft holds once it has allocated more bytes.
func (d *draft) total(more int64) int64 { return d.kept + int64(cap(d.out)) + d.scratch + more }

// reserve asks the meter whether the draft may allocate more bytes.
func (d *draft) reserve(more int64) bool { return d.meter == nil || d.meter.Reserve(d.total(more)) }

// reserveScratch is reserve for scratch memory. It counts until the operation sets d.scratch to 0.
func (d *draft) reserveScratch(bytes int64) bool {
	if !d.reserve(bytes) {
		return false
	}
	d.scratch += bytes
	return true
}

// requireScratch is reserveScratch for memory without which the operation would fail. A query may
// be refused that memory. A command always gets it, because its outcome must be the same at all
// replicas, however much memory each has.
func (d *draft) requireScratch(bytes int64) error {
	if d.reserveScratch(bytes) {
		return nil
	} else if d.isQuery {
		return ErrNoMemory
	}
	d.meter.Insist(d.total(bytes))
	d.scratch += bytes
	return nil
}

// step counts one key or record. If the meter ends the query, the draft finds nothing more, as
// after a failed read.
func (d *draft) step() {
	d.steps++
	if d.steps >= yieldSteps {
		d.yield()
	}
}

// yield gives the meter a chance to pause or end a query.
func (d *draft) yield() {
	// Signal that Apply is making progress, so that a command which reads for a long time is not
	// taken for one that hangs.
	d.reportProgress()
	d.steps = 0
	if d.isQuery && d.meter != nil && d.data.Err == nil {
		d.stopped = d.meter.Yield()
		d.data.Err = d.stopped
	}
}

// stepBytesRead is step for a record, which counts once more for each KiB.
func (d *draft) stepBytesRead(bytes int) {
	d.steps += bytes >> 10
	d.step()
}
