package mvcc

import (
	"fmt"

	"flotilla/internal/format/mvccwire"
	"flotilla/raft/wire"
)

// fileOwner names the cluster and group that a keyspace's file belongs to. It is stored in the
// file's header. An operator may put a file back under the name of another group, or into another
// cluster. Without the owner, that file would serve one tenant the keys of another.
//
// A zero cluster stands for any. A fileOwner is never changed in place.
type fileOwner struct {
	cluster wire.ClusterID
	group   wire.GroupID
}

// The metadata in a file's header is a protobuf message. Its first fields are those of state.Head,
// and these constants are the numbers of the further fields, which only a file has. A release that
// does not know a field skips it.
const (
	metadataAuthBytes = 12
	metadataTerm      = 13
	metadataGroup     = 14
	metadataCluster   = 15
	metadataWriter    = 16
)

// appendFileFields appends the fields that state.Head lacks to the metadata in b. They are the size
// in bytes of the users and roles, the term of the last applied entry, the owner and the writer.
// Their values come from h, the part of a keyspace's state that is stored in the header.
func (h *head) appendFileFields(b []byte) []byte {
	b = mvccwire.AppendInt(b, metadataAuthBytes, h.authBytes)
	b = mvccwire.AppendInt(b, metadataTerm, h.term)
	if h.owner != nil {
		b = mvccwire.AppendInt(b, metadataGroup, int64(h.owner.group))
		b = mvccwire.AppendBytes(b, metadataCluster, h.owner.cluster[:])
	}
	if h.writer != "" {
		b = mvccwire.AppendBytes(b, metadataWriter, []byte(h.writer))
	}
	return b
}

// readFileFields reads what appendFileFields wrote. The owner stays nil if the file is from a
// release that stored none.
func (h *head) readFileFields(b []byte) error {
	// Decode stores each integer field in n and each field of bytes in blobs, at the index that is
	// the field's number.
	var n [metadataGroup + 1]int64
	var blobs [metadataWriter + 1][]byte
	err := mvccwire.Decode(b, n[:], blobs[:])
	h.authBytes = n[metadataAuthBytes]
	h.term = n[metadataTerm]
	h.writer = string(blobs[metadataWriter])
	if blobs[metadataCluster] != nil {
		h.owner = &fileOwner{group: wire.GroupID(n[metadataGroup])}
		copy(h.owner.cluster[:], blobs[metadataCluster])
	}
	return err
}

// foreignError says that a file is intact, but belongs to another keyspace than its name says.
type foreignError struct {
	path        string
	found, want fileOwner
}

func (e *foreignError) Error() string {
	if e.found == e.want {
		return e.path + " was written by a run of the node that this data directory has no record of, " +
			"so it may come from a clone"
	}
	if e.found.cluster != e.want.cluster && e.want.cluster != (wire.ClusterID{}) {
		return fmt.Sprintf("%s is the file of group %d of another cluster, %s", e.path, e.found.group, e.found.cluster)
	}
	return fmt.Sprintf("%s is the file of group %d, not of group %d", e.path, e.found.group, e.want.group)
}

// check returns a *foreignError if o, the owner that the file at path names, does not match want. A
// nil o matches, since older files name no owner.
func (o *fileOwner) check(path string, want fileOwner) error {
	if o == nil {
		return nil
	}
	var anyCluster wire.ClusterID
	clusterMatches := o.cluster == want.cluster || o.cluster == anyCluster || want.cluster == anyCluster
	if o.group == want.group && clusterMatches {
		return nil
	}
	return &foreignError{path: path, found: *o, want: want}
}

// Identify serves hooks.Keyspaces. It tells the store which cluster it belongs to. From
// then on the store writes that cluster into the headers of its files, and refuses files whose
// header names another cluster.
func (s *Store) Identify(cluster wire.ClusterID) {
	s.createMu.Lock()
	defer s.createMu.Unlock()
	s.cluster = cluster
}

// SetWriter names the present start of the node. The store writes that name into each header that
// it commits, so that SetAsideUnlessWrittenBy can tell the files of a clone. Call it before the
// first machine is made.
func (s *Store) SetWriter(start string) { s.writer = start }
