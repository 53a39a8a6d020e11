package protocol

// KeyspaceLink describes the link between a keyspace and the etcd that it follows, or has taken
// over from. It names no key.
type KeyspaceLink struct {
	// State is "copying", "following", "switching", "switched" or "diverged". It last changed at
	// SinceUnixMS. A copy that was replaced or set aside has "stopped" in place of "following".
	State       string `json:"state" cut:"text"`
	SinceUnixMS int64  `json:"since_unix_ms,omitzero"`
	// Source has the URLs of the source's members. Forward says that clients' writes go there until
	// the switch.
	Source  []string `json:"source" cut:"replicas"`
	Forward bool     `json:"forward"`
	// ComparedRevision and ComparedUnixMS are those of the last comparison that found no
	// difference.
	ComparedRevision int64 `json:"compared_revision,omitzero"`
	ComparedUnixMS   int64 `json:"compared_unix_ms,omitzero"`
	// FinalRevision is the last one that a switched keyspace took from the source. Promoted says
	// that it switched without the source.
	FinalRevision int64 `json:"final_revision,omitzero"`
	Promoted      bool  `json:"promoted,omitzero"`

	// Measured says that the keyspace's leader has reported. Otherwise the fields below are zero.
	Measured       bool  `json:"measured"`
	SourceRevision int64 `json:"source_revision"`
	// LagMS is the age of the oldest change that the keyspace may lack. Without LagConfirmed it is
	// only a lower bound, because the leader has not caught up with the source since it was
	// elected.
	LagMS        int64 `json:"lag_ms"`
	LagConfirmed bool  `json:"lag_confirmed"`
	// CopiedBytes is the progress of a snapshot that is being copied.
	CopiedBytes int64 `json:"copied_bytes,omitzero"`
	// Problems has the most severe first.
	Problems []LinkProblem `json:"problems,omitzero" cut:"findings"`
}

// LinkProblem is something that is wrong with a link. Code is that of its Finding.
type LinkProblem struct {
	Code string `json:"code" cut:"text"`
	Text string `json:"text" cut:"text"`
}
