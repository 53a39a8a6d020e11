package progress

// State is how a leader replicates to one follower.
type State uint8

// The states.
const (
	// Probe says that the leader does not know where the logs diverge. It sends one append at a
	// time until it does.
	Probe State = iota
	// Replicate says that the follower accepts appends. They are pipelined within the window.
	Replicate
	// Snapshot says that the entries which the follower needs are compacted away. No append is sent
	// until a snapshot has arrived.
	Snapshot
)

// String returns the state's name.
func (s State) String() string { return [...]string{"probe", "replicate", "snapshot"}[s] }
