package linkwire

import "flotilla/mvcc/mvccwire"

const (
	// commandBytes is the size of a part, and that from which a command takes no further item. So
	// no command has much more than twice as many.
	commandBytes = 512 << 10
	// entryBytes is about what a record or a lease takes in a file, besides keys and values.
	entryBytes = 64
	// keyCopies is how often a delete writes its key: in the record, the index and the history.
	keyCopies = 3
)

// Encoder turns the events of a watch on all keys into replay commands, which must be proposed in
// order. Small revisions share a command. A large one is cut into parts, which the keyspace stages
// and applies together with the last. The zero value is ready.
type Encoder struct {
	done    [][]byte
	command []byte // the one that is being filled
	// what is in no command yet of the current revision; Sum is that of the part before
	chunk Chunk
	pair  []byte // scratch
}

// Lease grants a lease before the events that are added next.
func (e *Encoder) Lease(id, ttl int64) {
	e.command = mvccwire.AppendBytes(e.open(), ItemGrant, appendInts(nil, []int64{leaseID: id, leaseTTL: ttl}))
}

// Event adds a copy of the next event. Its revision is kv.ModRevision, also for a deletion.
func (e *Encoder) Event(kv mvccwire.KeyValue, deleted bool) {
	p := &e.chunk
	if kv.ModRevision < 1 {
		kv.ModRevision = -1 // the keyspace refuses this, but would take 0 for the users
	}
	if p.Revision != 0 && p.Revision != kv.ModRevision {
		e.endChunk()
	}

	p.Revision = kv.ModRevision
	if deleted {
		p.Body = mvccwire.AppendBytes(p.Body, EventDelete, kv.Key)
		p.Growth += keyCopies * int64(len(kv.Key)+entryBytes)
	} else {
		e.pair = kv.Append(e.pair[:0])
		p.Body = mvccwire.AppendBytes(p.Body, EventPut, e.pair)
		p.Growth += int64(len(e.pair) + entryBytes)
	}
	e.cutParts()
}

// Take returns the commands that are complete so far. It may be called in the middle of a revision.
func (e *Encoder) Take() (commands [][]byte) {
	commands, e.done = e.done, nil
	return commands
}

// Flush returns all remaining commands. The last revision must be whole.
func (e *Encoder) Flush() [][]byte {
	if e.chunk.Revision != 0 {
		e.endChunk()
	}
	e.endCommand()
	e.chunk.Body, e.pair = nil, nil // an idle link keeps no buffers
	return e.Take()
}

// open returns the command that the next item is appended to.
func (e *Encoder) open() []byte {
	if len(e.command) >= commandBytes {
		e.endCommand()
	}
	if e.command == nil {
		return []byte{byte(mvccwire.OpReplay)}
	}
	return e.command
}

func (e *Encoder) endCommand() {
	if e.command != nil {
		e.done, e.command = append(e.done, e.command), nil
	}
}

// cutParts leaves some of the body for the last part.
func (e *Encoder) cutParts() {
	for p := &e.chunk; len(p.Body) > commandBytes; p.Body = p.Body[commandBytes:] {
		e.addPart(Chunk{Body: p.Body[:commandBytes], Growth: commandBytes})
	}
}

// addPart gives a part a command of its own.
func (e *Encoder) addPart(part Chunk) {
	part.Revision = e.chunk.Revision
	part.Index = e.chunk.Index
	part.Sum = part.SumAfter(e.chunk.Sum)
	e.chunk.Index, e.chunk.Sum = part.Index+1, part.Sum
	e.endCommand()
	e.done = append(e.done, part.appendAs(e.open(), ItemPart))
}

func (e *Encoder) endChunk() {
	if p := e.chunk; p.Index == 0 {
		e.command = p.appendAs(e.open(), ItemWhole)
	} else {
		e.addPart(Chunk{Body: p.Body, Growth: p.Growth, Last: true})
	}
	e.chunk = Chunk{Body: e.chunk.Body[:0]}
}
