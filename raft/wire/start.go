package wire

// Start is a point in the history of a node's data directory. It identifies one process that ran on
// the directory, and says how far the log had come in that process. Nodes remember these points for
// themselves and for their peers, to detect a data directory that is an older copy or a clone
// (package internal/host/starts).
type Start struct {
	// Generation identifies the data directory, and Incarnation counts the starts from it.
	Generation  Generation
	Incarnation Incarnation
	// Boot is drawn at random by the process. It tells apart two copies of a directory that have
	// started equally often.
	Boot uint64
	// Commits counts the durable writes to the directory's log store since the store was made. It
	// is not Raft's commit index.
	Commits uint64
}

// AppendStart appends s as [generation, incarnation, boot, commits].
func AppendStart(dst []byte, s Start) []byte {
	dst = AppendArray(dst, 4)
	dst = AppendUint(dst, uint64(s.Generation))
	dst = AppendUint(dst, uint64(s.Incarnation))
	dst = AppendUint(dst, s.Boot)
	return AppendUint(dst, s.Commits)
}

// ReadStart reads what AppendStart appends.
func ReadStart(r *Reader) Start {
	r.Array(4)
	return Start{
		Generation:  Generation(r.Uint()),
		Incarnation: Incarnation(r.Uint()),
		Boot:        r.Uint(),
		Commits:     r.Uint(),
	}
}
