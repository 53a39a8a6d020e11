package ops

// SetAside frees the name of a keyspace, and keeps the keyspace under another name until an
// operator deletes it. It is not repeated, since the name may belong to a new keyspace by then.
var SetAside = NewCommand[KeyspaceRequest, SetAsideReply](Op{
	Name:   "keyspace set-aside",
	Action: "set aside keyspace",
	Rights: Admins,
	Retry:  Once,
	Audit:  LogChange,
})

// SetAsideReply has the name under which the keyspace is kept.
type SetAsideReply struct {
	Name string `max:"text"`
}
