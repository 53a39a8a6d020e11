package wire

// Beacon is the message that one node sends to another at each tick. Idle groups sleep and send no
// heartbeats, and one beacon stands in for those of all of them.
//
// It travels as a MsgGroupRefused without a reason, for group MaxNumber. A node that does not know
// beacons drops that silently, whereas it would close the connection over a new message type.
type Beacon struct {
	// Boot identifies the sender's process, and lies between 1 and MaxNumber. Hears echoes the Boot
	// of the receiver's process while the sender gets beacons from that process, and is 0
	// otherwise.
	Boot, Hears uint64
	// Alarms counts the wake-ups that the sender's process has sent to the receiver, so that a lost
	// one shows as a gap. Despite its name, it has nothing to do with etcd's alarms.
	Alarms uint64
	// Wake, if not 0, makes the beacon a wake-up: that group must not go on sleeping.
	Wake GroupID
}

// Message returns b as a message.
func (b Beacon) Message(from, to NodeID) Message {
	return Message{
		Type:    MsgGroupRefused,
		Group:   MaxNumber,
		From:    from,
		To:      to,
		Term:    Term(b.Boot),
		LogTerm: Term(b.Hears),
		Index:   Index(b.Alarms),
		Hint:    Index(b.Wake),
	}
}

// Beacon returns the beacon that m carries, and whether it carries one.
func (m *Message) Beacon() (Beacon, bool) {
	if m.Type != MsgGroupRefused || m.Group != MaxNumber || m.Context != 0 {
		return Beacon{}, false
	}
	return Beacon{
		Boot:   uint64(m.Term),
		Hears:  uint64(m.LogTerm),
		Alarms: uint64(m.Index),
		Wake:   GroupID(m.Hint),
	}, true
}
