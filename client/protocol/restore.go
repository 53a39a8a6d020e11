package protocol

import "flotilla/raft/wire"

// Restoring holds the further arguments of KeyspaceRestore and KeyspaceCopy.
type Restoring struct {
	// State, Replace and Bump are as in flotilla.RestoreOptions.
	State, Replace bool
	Bump           int64
	// From is the keyspace that is copied, and Revision its revision, 0 for the present one.
	From     string `cut:"text"`
	Revision int64
	// Renumber is as in flotilla.RestoreOptions. A node before version 0.4 refuses it.
	Renumber bool `record:",optional"`
	// Recover is as in flotilla.RestoreOptions. A node before version 0.5 refuses it.
	Recover bool `record:",optional"`
}

// Marshal returns r as a Request.Value.
func (r Restoring) Marshal() []byte { return codec.Marshal(&r) }

// ParseRestoring reads what Marshal returns.
func ParseRestoring(b []byte) (r Restoring, err error) {
	err = codec.Unmarshal(b, &r)
	return r, err
}

// StateHash is the SHA-256 of a keyspace's whole state, with its history, leases and users, after
// the command at Index.
type StateHash struct {
	Group wire.GroupID `json:"group,string"`
	Index wire.Index   `json:"index,string"`
	Sum   []byte       `json:"sum"`
}
