package ops

// MaxPastNames is the most keyspace names in one PastRequest. It is limited because each name costs
// a listing of the backup's bucket.
const MaxPastNames = 256

// ShowPast reports which of the given unused names once belonged to a keyspace with data, so that
// `flotilla apply` does not create an empty keyspace in its place
// (client/declared/DESIGN.md#declared-keyspaces).
var ShowPast = NewCommand[PastRequest, Pasts](Op{
	Name:   "keyspace past",
	Action: "look for earlier keyspaces",
	Rights: DataReaders,
	Retry:  Read,
	Audit:  Quiet,
	Traits: LongTimeout,
})

// PastRequest has the keyspace names that ShowPast is to look up. A name that is in use is ignored.
type PastRequest struct {
	Keyspaces []string `max:"groups"`
	// Unread is for a caller that asks for many names in several requests. If an earlier reply has
	// said why the backup cannot be read (Pasts.Unread), the caller repeats that reason here. The
	// node then does not wait for the bucket again.
	Unread string `cut:"text"`
}

// Pasts is the result of ShowPast. It lists the earlier keyspaces that had the requested names.
type Pasts struct {
	Keyspaces []PastKeyspace `max:"groups"`
	// Unread is the reason why the backup could not be read. It is empty if the backup was read, or
	// if the cluster has no backup.
	Unread string `cut:"text"`
	// Listed is 0 unless the node has run out of time while listing the backup. It is then the
	// number of objects listed so far, and the same request gets further when it is sent again.
	Listed uint64 `record:",optional"`
}

// PastKeyspace is a keyspace that had data and no longer exists.
type PastKeyspace struct {
	Name string `max:"text"`
	// Known says what is left of the keyspace, as a part of the sentence that String builds, such
	// as "the backup has its revision 42 of TIME". Restore is the command line that brings the
	// keyspace back.
	Known, Restore string `cut:"text"`
	// Moment is the flag "--at TIME" that must be added to Restore once a new, empty keyspace has
	// taken the name. Without the flag, the restore would find that empty keyspace. Moment is empty
	// if nothing has to be added.
	Moment string `cut:"text"`
	// Deleted says that the keyspace was deleted. Otherwise it was lost, with its cluster or in a
	// recovery.
	Deleted bool
	// Uncertain says that the backup may have the keyspace, but cannot be read.
	Uncertain bool
	// InUse says that a Keyspace resource of Kubernetes still used the keyspace when the keyspace
	// was deleted.
	InUse bool `record:",optional"`
}

// String tells the operator what is left of the keyspace, and which command brings it back.
func (k PastKeyspace) String() string {
	return k.describe() + ": bring it back with `" + k.Restore + "`"
}

func (k PastKeyspace) describe() string {
	had := " had data"
	if k.Uncertain {
		had = " may have had data"
	}
	return "an earlier keyspace " + k.Name + had + ", and " + k.Known
}

// Warning is like String, for an operator who creates an empty keyspace under the name all the
// same. That is a new tenant, so the earlier data can only come back beside it.
func (k PastKeyspace) Warning() string {
	if k.Moment == "" {
		return k.describe()
	}
	return k.describe() + ": `" + k.Restore + " " + k.Moment + " --as NEW` brings it back under another name"
}
