package protocol

import (
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
)

// stageRecord is the wire form of a keyspace's Stage, FormerName and Expires. A live keyspace has
// no record, so a large fleet pays nothing for them.
type stageRecord struct {
	// Row is the keyspace's position in the status's list of keyspaces.
	Row int `max:"groups"`
	// Stage is the number of a stage.Stage. One that the reader does not know is decoded as "".
	Stage         uint64
	FormerName    string `cut:"text"`
	ExpiresUnixMS int64
}

func (k KeyspaceStatus) hasStage() bool { return k.Stage != "" }

// appendStages appends an array with a record for each keyspace that is not live.
func appendStages(dst []byte, list []KeyspaceStatus) []byte {
	var body []byte
	count := 0
	for i := range list {
		k := &list[i]
		if at := stage.Parse(k.Stage); at != stage.Live {
			body = codec.Append(body, &stageRecord{i, uint64(at), k.FormerName, max(k.Expires.UnixMilli(), 0)})
			count++
		}
	}
	return append(wire.AppendArray(dst, count), body...)
}

// readStages reads the array that appendStages has written into the keyspaces in list.
func readStages(r *wire.Reader, list []KeyspaceStatus) {
	for i := range list {
		list[i].Stage = stage.Live.String()
	}
	for range r.ArrayLen(len(list)) {
		var s stageRecord
		codec.Read(r, &s)
		if r.Err() != nil || s.Row >= len(list) {
			r.Fail("stages", wire.ErrInvalid)
			return
		}

		k := &list[s.Row]
		at := stage.OfNumber(s.Stage)
		k.Stage = at.String()
		if at != stage.None && at != stage.Live {
			k.FormerName, k.Expires = s.FormerName, timeOfUnixMS(s.ExpiresUnixMS)
		}
	}
}
