package timeline

import (
	"context"
	"errors"
	"slices"

	"flotilla"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/inside"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
)

// This file gathers the cluster's side of the evidence for missingwritesjudge.go.

// maxElections is how many entries without a command are expected between the last command of a
// saved state and its index.
const maxElections = 32

// leadersService asks a node to describe one entry in the log of each of several groups. The node
// answers only for the groups that it leads, because a leader's log contains all committed entries.
var leadersService = peerrpc.NewService(
	"backup.leaders", peerrpc.Record[leaderEntries](&local.Codec), peerrpc.Record[leaderEntries](&local.Codec),
)

// leaderEntries is the request and the reply of leadersService.
type leaderEntries struct{ Of []leaderEntry }

// leaderEntry describes the entry at Index in a leader's log. A request sets only Group and Index.
type leaderEntry struct {
	Group flotilla.GroupID
	Index flotilla.Index

	// Revision is the present revision of a keyspace.
	Revision int64
	// Beyond is true if the log ends before Index, and Compacted if it begins after Index. Precedes
	// is true if it begins at most maxElections entries later, as after a restore of that state.
	Beyond, Compacted, Precedes bool
	// Hash is the records.ParentHash of the entry's last command, and Command is its id. Both are
	// zero for an empty entry.
	Hash    [16]byte
	Command records.CommandID
}

// beforeLeap returns e as if the log still began after saved, the index of the state from which the
// group was restored. saved is 0 if there is no record of that.
func (e leaderEntry) beforeLeap(saved flotilla.Index) leaderEntry {
	if saved != 0 && e.Compacted {
		e.Beyond = e.Index > saved
		e.Precedes = !e.Beyond && saved <= e.Index+maxElections
	}
	return e
}

func (s *logService) serveLeaders(
	_ context.Context,
	_ flotilla.NodeID,
	q leaderEntries,
) (reply leaderEntries, _ error) {
	reached := s.Host.Reached()
	for _, e := range q.Of {
		g := s.Host.Group(e.Group)
		r, _ := s.Host.Replica(e.Group)
		last, _, err := g.LogEnd()
		if err != nil || !s.Leads(e.Group) || !local.HasMajority(r.Voters, reached) {
			continue
		}
		e.Beyond = last < e.Index
		if !e.Beyond && r.Applied < e.Index {
			continue // A new leader has yet to commit the entry.
		}
		if machine := s.Keyspaces.Store().Lookup(e.Group); machine != nil {
			_, e.Revision = machine.Latest()
		} else if s.Host.View().NameOf(e.Group) != "" {
			continue
		}

		commands, _, err := g.Commands(max(e.Index, 1)-1, e.Index, 1)
		e.Compacted = errors.Is(err, flotilla.ErrCompacted)
		if err != nil && !e.Compacted {
			continue
		}
		e.Precedes = e.Compacted && !s.HasCompacted(e.Group, e.Index+maxElections)
		command := describeCommand(local.LastOf(commands))
		e.Hash, e.Command = command.hash, command.id
		reply.Of = append(reply.Of, e)
	}
	return reply, nil
}

// askLeaders sends the questions to all reachable nodes, and maps each question to its leader's
// answer, if there is one.
func (s *lossSearch) askLeaders(ctx context.Context, questions []leaderEntry) map[leaderEntry]leaderEntry {
	ctx, cancel := context.WithTimeout(ctx, ReachTimeout)
	defer cancel()
	answers := map[leaderEntry]leaderEntry{}
	for some := range slices.Chunk(questions, progress.PerGossip/2) {
		for _, reply := range leadersService.Gather(ctx, s.Host, s.Host.Reached(), leaderEntries{some}) {
			for _, e := range reply.Of {
				answers[leaderEntry{Group: e.Group, Index: e.Index}] = e
			}
		}
	}
	return answers
}

// hasKeyOfRevision reports whether a key of the keyspace g was last written at revision. A restore
// preserves the revisions of keys, so such a key shows that the restored state reached that far.
func (s *lossSearch) hasKeyOfRevision(ctx context.Context, g flotilla.GroupID, revision int64) (bool, error) {
	query := mvccwire.AppendBytes([]byte{byte(mvccwire.OpRange)}, etcdfield.RangeRequestKey, []byte{0})
	query = mvccwire.AppendBytes(query, etcdfield.RangeRequestRangeEnd, []byte{0})
	query = mvccwire.AppendInt(query, etcdfield.RangeRequestLimit, 1)
	query = mvccwire.AppendBool(query, etcdfield.RangeRequestKeysOnly, true)
	query = mvccwire.AppendInt(query, etcdfield.RangeRequestMinModRevision, revision)
	query = mvccwire.AppendInt(query, etcdfield.RangeRequestMaxModRevision, revision)

	ctx, cancel := context.WithTimeout(ctx, ReachTimeout)
	defer cancel()
	encoded, err := inside.Unheld(s.Host.Group(g)).Query(ctx, linkwire.Inspect(query))
	if err != nil {
		return false, err
	}
	answer, err := mvccwire.ReadAnswer(encoded)
	if err != nil {
		return false, err
	}
	var fields [etcdfield.RangeResponseKvs + 1][]byte
	err = mvccwire.Decode(answer.Message, nil, fields[:])
	return len(fields[etcdfield.RangeResponseKvs]) > 0, err
}
