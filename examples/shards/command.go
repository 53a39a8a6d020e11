package main

import (
	"encoding/json/v2"
	"fmt"
)

// Record is a key of a shard, with its value.
type Record struct {
	Key   string `json:"key,omitzero"`
	Value string `json:"value,omitzero"`
	// Expires is the time in Unix milliseconds at which the record is due for removal, or 0 for
	// never.
	Expires int64 `json:"expires,omitzero"`
}

// Command is a change of a shard. The feed shows it as it was proposed, so its effect must follow
// from the records alone: a subscriber who has those can repeat it.
type Command struct {
	Op string `json:"op"`
	Record
}

// The operations of a Command.
const (
	opPut    = "put"    // stores the record
	opDelete = "delete" // removes the record with that key
	opExpire = "expire" // removes all records that are due at the time Expires
)

// maxKey keeps keys far below bbolt's limit. A key beyond that would fail Apply on every replica.
const maxKey = 1024

func parse(data []byte) (Command, error) {
	var c Command
	if err := json.Unmarshal(data, &c, json.RejectUnknownMembers(true)); err != nil {
		return c, err
	}
	switch {
	case c.Op != opPut && c.Op != opDelete && c.Op != opExpire:
		return c, fmt.Errorf("unknown operation %q", c.Op)
	case c.Op != opExpire && (c.Key == "" || len(c.Key) > maxKey):
		return c, fmt.Errorf("a key has 1 to %d bytes", maxKey)
	case c.Expires < 0:
		return c, fmt.Errorf("the time %d is negative", c.Expires)
	}
	return c, nil
}

// vet keeps commands that the machine cannot apply out of the log, and so out of the feed.
func vet(data []byte) error {
	_, err := parse(data)
	return err
}

// The queries of a shard.
const (
	queryKey  = "key " // the record whose key follows
	queryAll  = "all"  // all records
	queryNext = "next" // the record that expires first
)
