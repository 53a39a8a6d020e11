package kv

import (
	"math"

	"flotilla/raft/wire"
)

// Result is what applying a command returned.
type Result struct {
	Status   Status
	Revision Revision
	// Session is the id of the session that OpOpen opened.
	Session SessionID
}

func appendResult(dst []byte, r Result) []byte {
	dst = wire.AppendUint(wire.AppendArray(dst, 3), uint64(r.Status))
	dst = wire.AppendUint(dst, uint64(r.Revision))
	return wire.AppendUint(dst, uint64(r.Session))
}

// DecodeResult reads what Apply returned for one command. Errors are *wire.DecodeError.
func DecodeResult(b []byte) (Result, error) {
	var r wire.Reader
	r.Reset(b)
	r.Array(3)
	res := Result{
		Status:   Status(r.UintMax(math.MaxUint8)),
		Revision: Revision(r.Uint()),
		Session:  SessionID(r.Uint()),
	}
	if err := r.Done(); err != nil {
		return Result{}, err
	}
	return res, nil
}
