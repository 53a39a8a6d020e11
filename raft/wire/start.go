package wire

// Start is a point in the history of a data directory: one process, and how far its log had come.
type Start struct {
	Generation  Generation
	Incarnation Incarnation
	// Boot is drawn at random by the process. It tells apart two copies of a directory that have
	// started equally often.
	Boot uint64
	// Commits counts the durable commits of the directory's log since the log was made.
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
