package script

import (
	"flotilla/raft/rafttest"
	"flotilla/raft/rafttest/internal/losses"
)

// This file has the script commands by which a group loses a disk or its majority, and recovers.

func (s *Script) cmdWipe(a arguments) {
	if n := a.node(0); !s.failed(losses.Of(s.cluster).Wipe(n)) {
		s.lost[n] = true
	}
}

func (s *Script) cmdRebuild(a arguments) {
	if n := a.node(0); !s.failed(losses.Of(s.cluster).Rebuild(n)) {
		delete(s.lost, n)
	}
}

func (s *Script) cmdGiveUp(a arguments) {
	if n := a.node(0); !s.failed(losses.Of(s.cluster).GiveUp(n)) {
		s.lost[n] = true
	}
}

func (s *Script) cmdRescue(a arguments) {
	s.failed(losses.Of(s.cluster).Rescue(a.node(0)))
}

// cmdRelay puts the newest snapshot of the first node in transit to the second.
func (s *Script) cmdRelay(a arguments) {
	if t, err := losses.Of(s.cluster).Relay(a.node(0), a.node(1)); !s.failed(err) {
		s.transit = append(s.transit, t.(rafttest.Transfer))
	}
}
