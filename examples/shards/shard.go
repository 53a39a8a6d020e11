package main

import (
	"context"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"log/slog"
	"time"

	"flotilla"
)

// kind names the machine of a shard.
const kind = "shard"

// config returns the part of a node's configuration that concerns the shards.
func config() flotilla.Config {
	shards := flotilla.DiskKind{Open: openMachine, Vet: vet}
	return flotilla.Config{
		// Every cluster has a group 1 of the kind "", which stays empty here.
		Groups:        1,
		DiskKinds:     map[string]flotilla.DiskKind{"": shards, kind: shards},
		CheckInterval: time.Hour, // the replicas of each shard compare their states
	}
}

// propose applies c to the shard. After CodeUnknownOutcome it may have been applied.
func propose(ctx context.Context, shard *flotilla.Group, c Command) error {
	data, err := json.Marshal(c)
	if err != nil {
		return &flotilla.Error{Code: flotilla.CodeBadRequest, Cause: err} // text that is not UTF-8
	}
	_, err = shard.ProposeWait(ctx, data)
	return err
}

// first returns the first record in the answer to a query, or the zero Record if there is none.
func first(answer []byte, err error) (Record, error) {
	var records []Record
	if err == nil {
		err = json.Unmarshal(answer, &records)
	}
	if err != nil || len(records) == 0 {
		return Record{}, err
	}
	return records[0], nil
}

// expire removes a shard's records when they are due, until ctx ends. It runs at the leader. If two
// nodes briefly run it at once, the second command finds nothing to remove.
func expire(ctx context.Context, shard *flotilla.Group) {
	ticks := time.Tick(time.Second)
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
		}
		// A stale query asks no other node, so an idle shard stays asleep.
		next, err := first(shard.QueryStale(ctx, []byte(queryNext)))
		now := time.Now().UnixMilli()
		if err == nil && next.Expires != 0 && next.Expires <= now {
			err = propose(ctx, shard, Command{Op: opExpire, Expires: now})
		}
		if err != nil && ctx.Err() == nil {
			slog.Warn("expiry is delayed", "shard", shard.Name(), "error", err)
		}
	}
}

// Event is one step of a shard's feed. It has either all of the shard's Records, which replace what
// the subscriber has, or the Commands that come next. Cursor says where the subscriber then stands.
type Event struct {
	Cursor   flotilla.Cursor  `json:"cursor"`
	Records  jsontext.Value   `json:"records,omitzero"`
	Commands []jsontext.Value `json:"commands,omitzero"`
}

// follow sends the shard's events after a cursor, until an error ends it. A new subscriber passes
// the zero Cursor, and so gets the whole history if the log still has it.
func follow(ctx context.Context, shard *flotilla.Group, after flotilla.Cursor, send func(Event) error) error {
	for {
		for change, err := range shard.Changes(ctx, after) {
			if errors.Is(err, flotilla.ErrCompacted) {
				break
			}
			if err != nil {
				return err
			}
			if err := send(eventOf(change)); err != nil {
				return err
			}
		}
		// The subscriber is too far behind, or has seen commands that a recovery or a restore has
		// lost. Either way it begins again with all records.
		records, cursor, err := shard.QueryAt(ctx, []byte(queryAll))
		if err != nil {
			return err
		}
		if err := send(Event{Cursor: cursor, Records: records}); err != nil {
			return err
		}
		after = cursor
	}
}

func eventOf(change flotilla.Change) Event {
	event := Event{Cursor: change.Cursor}
	for _, command := range change.Commands {
		event.Commands = append(event.Commands, command.Data)
	}
	return event
}
