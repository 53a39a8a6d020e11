package flotilla

// DiskKind is a kind of state machine that keeps its state in a directory which the node owns. The
// node creates that directory below Config.Dir, measures it, sets it aside together with the log,
// and erases it when the replica leaves the node or the group is deleted. See Config.DiskKinds.
type DiskKind = struct {
	// Open returns the machine of a group. dir exists, and is empty for a new replica. Otherwise it
	// has what the group's last machine has left there, perhaps after a crash. Open must keep all
	// of the state in dir, and must not depend on its path, because it may be given a copy. Calls
	// for different groups may run at the same time.
	//
	// If Open fails, it closes what it has opened. The group is then out of service on this node,
	// and dir is kept. If the files are corrupt, return an error that wraps ErrDamaged.
	Open func(id GroupID, dir string) (DiskMachine, error)
	// Vet validates the commands of this kind, as Config.Vet does for the default kind.
	Vet func(command []byte) error
}

// DiskMachine is a Durable machine whose files lie in the directory that DiskKind.Open was given.
// The rules of Durable for the applied index, Apply, Freeze and Restore hold. The machine erases
// nothing, and the node never calls a method Close, StateSize or HasState on it. It may also be a
// ConcurrentQuerier, a ContextQuerier, Comparable or a Progressor.
//
// Its snapshots are those of a Sized machine: a large state is copied only when a peer, an export
// or a backup needs it. Leave disk space for one copy.
//
// If the machine finds its files corrupt, it returns an error that wraps ErrDamaged. The node
// erases the directory only once the other voters have shown a majority, and the new replica gets
// its state from them. If the error also wraps ErrReopen, the node does not wait for that. It sets
// the directory aside (Host.ListAside), and rebuilds the state in an empty one, from its own
// snapshot and log or from any peer. After ErrReopen alone, it opens the same directory again.
//
// Use machinetest.InDirectory to test an implementation.
type DiskMachine = interface {
	Durable
	// Release closes the machine's files, and leaves the state in them. It is called once for each
	// machine that Open has returned, after every other call has returned and every Frozen is
	// closed. That is before Host.Close, Host.Kill or a failed Open returns, and before the
	// directory is erased, set aside or opened again.
	Release() error
}
