package check

import (
	"fmt"

	"flotilla/kv"
)

// Sessions checks that a command of a session of package kv takes effect once, however often it is
// repeated. Each group has its own Sessions.
//
// A client numbers the commands of its session, and repeats a command with the same number if it
// got no answer. Each write that takes effect raises the group's revision by one. revision is the
// latest such revision, and firstAnswers has the first answer to each command.
type Sessions struct {
	revision     kv.Revision
	firstAnswers map[commandID]kv.Result
}

// commandID identifies a command. All its repetitions have the same one.
type commandID struct {
	session kv.SessionID
	number  kv.Sequence
}

// Begin records the revision that the group begins with.
func (c *Sessions) Begin(at kv.Revision) { c.revision = at }

// Applied checks a command and the machine's answer to it, and reports whether the command took
// effect. Call it in log order.
func (c *Sessions) Applied(cmd *kv.Command, r kv.Result) (effect bool, err error) {
	if cmd.Op != kv.OpPut && cmd.Op != kv.OpDelete {
		return false, nil
	}
	// A repeated command is answered with the revision of its first execution. So only a new
	// revision shows that this execution has had an effect.
	effect = r.Status == kv.StatusOK && r.Revision > c.revision
	if effect && r.Revision != c.revision+1 {
		return effect, fmt.Errorf("revision %d follows %d", r.Revision, c.revision)
	}

	s := commandID{cmd.Session, cmd.Sequence}
	was, again := c.firstAnswers[s]
	switch {
	case again && effect:
		return effect, fmt.Errorf("command %d of session %d takes effect at revision %d, and had at %d",
			s.number, s.session, r.Revision, was.Revision)
	case again && was != r && r.Status != kv.StatusAcknowledged:
		// A repetition must get the first answer, unless the client has acknowledged that answer
		// and the machine has dropped it.
		return effect, fmt.Errorf("command %d of session %d is answered %+v, and was %+v", s.number, s.session, r, was)
	case !again && r.Status == kv.StatusOK && !effect:
		return effect, fmt.Errorf("command %d of session %d is new and is answered with the old revision %d",
			s.number, s.session, r.Revision)
	}
	if effect {
		c.revision = r.Revision
	}

	if !again {
		set(&c.firstAnswers, s, r)
	}
	return effect, nil
}
