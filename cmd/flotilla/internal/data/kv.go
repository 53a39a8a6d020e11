package data

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/urfave/cli/v2"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/format/kvwire"
	"flotilla/internal/util/textutil"
)

// KVCommand returns "flotilla kv", the command for the plain key-value store. That store spreads
// its keys over several Raft groups, and is separate from the keyspaces, which speak etcd's API.
//
// Each subcommand works in three steps:
//  1. It reads its flags and arguments from the Settings s. A bad value does not end the command
//     there: it is recorded in s, for example with s.Refuse.
//  2. It calls connect.WithClient, which returns the recorded errors if there are any. Otherwise
//     WithClient connects to the cluster, and passes the connection c to a callback.
//  3. The callback makes the request, and prints the result in the format that --output has
//     selected (c.Mode).
func KVCommand(sh *shell.Shell) *cli.Command {
	expect := cmdline.Text("expect-revision", "",
		"write only if the key has revision `N`, which counts the writes of its group; 0: only if it does not exist")
	consistency := cmdline.Text("consistency", "linearizable", "`LEVEL`: linearizable or stale")
	return &cli.Command{
		Name:  "kv",
		Usage: "use the plain key-value store; it has no watches, and shares no keys with keyspaces",
		Subcommands: []*cli.Command{
			{
				Name:      "put",
				Usage:     "set KEY to VALUE; - reads it from stdin",
				ArgsUsage: "KEY VALUE",
				Flags:     connect.Flags(expect),
				Action:    sh.Action(kvPut),
			},
			{
				Name: "get", Usage: "read KEY; -o raw prints only the value", ArgsUsage: "KEY",
				Flags: connect.Flags(consistency), Action: sh.Action(kvGet),
			},
			{
				Name:      "del",
				Usage:     "delete KEY",
				ArgsUsage: "KEY",
				Flags:     connect.Flags(expect),
				Action:    sh.Action(kvDel),
			},
			{
				Name:      "scan",
				Usage:     "list the keys that begin with PREFIX ('' for all), in order over all groups",
				ArgsUsage: "PREFIX",
				Flags: connect.FlagsWithTimeoutHelp("how long to try for each page of keys, a `DURATION`",
					cmdline.Text("limit", "0",
						"`N` keys at most; 0: all"), consistency),
				Action: sh.Action(kvScan),
			},
		},
	}
}

// readExpectedRevision returns the value of --expect-revision, and whether the write is
// conditional.
func readExpectedRevision(s *cmdline.Settings) (client.Revision, bool) {
	return client.Revision(s.Number("expect-revision", 0, math.MaxInt64)), s.Text("expect-revision") != ""
}

// readKey returns the first argument and checks its length.
func readKey(s *cmdline.Settings) []byte {
	k := []byte(s.Args[0])
	if len(k) == 0 || len(k) > kvwire.MaxKeyBytes {
		s.Refuse("the key has %d bytes: 1 to %d", len(k), kvwire.MaxKeyBytes)
	}
	return k
}

// readValue returns the second argument, or stdin for "-".
func readValue(s *cmdline.Settings, sh *shell.Shell, limit int) []byte {
	value := []byte(s.Args[1])
	if s.Args[1] == "-" {
		var err error
		value, err = io.ReadAll(io.LimitReader(sh.In, int64(limit)+1))
		if err != nil {
			s.Refuse("read the value from stdin: %w", err)
		}
	}
	if len(value) > limit {
		s.Refuse("the value is larger than %d bytes", limit)
	}
	return value
}

func kvPut(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	key := readKey(s)
	value := readValue(s, sh, kvwire.MaxValueBytes)
	revision, conditional := readExpectedRevision(s)
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		var r client.Result
		var err error
		if conditional {
			r, err = c.PutIf(ctx, key, value, revision)
		} else {
			r, err = c.Put(ctx, key, value)
		}
		if err != nil {
			return err
		}

		return sh.ShowDone(
			c.Mode,
			fmt.Sprintf("%s: revision %d in group %d", escape.Bytes(key), r.Revision, r.Group),
			struct {
				Key         string          `json:"key"`
				KeyEncoding string          `json:"key_encoding,omitempty"`
				Revision    client.Revision `json:"revision"`
				Group       uint64          `json:"group"`
				Epoch       uint64          `json:"epoch"`
			}{protocol.AsText(key), protocol.EncodingOf(key), r.Revision, uint64(r.Group), r.Epoch},
		)
	})
}

func kvGet(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	key := readKey(s)
	stale := s.OneOf("consistency", "linearizable", "stale") == "stale"
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		read := c.Get
		if stale {
			read = c.GetStale
		}
		item, err := read(ctx, key)
		if err != nil {
			return mentionKeyspaces(err, "get", key)
		}
		if c.Mode == "raw" {
			_, err = sh.Binary().Write(item.Value)
			return err
		}
		return sh.Show(c.Mode, escape.Bytes(item.Value), itemJSON(item))
	})
}

// mentionKeyspaces adds a hint about keyspaces to err, if err says that the key was not found.
// People who want a key of a keyspace may run "flotilla kv get" by mistake. verb is the subcommand
// that the hint suggests.
func mentionKeyspaces(err error, verb string, key []byte) error {
	if e, ok := errors.AsType[*client.Error](err); ok && errors.Is(e, client.ErrNotFound) {
		e.Hint = fmt.Sprintf("kv shares no keys with keyspaces; for a key of a keyspace: flotilla etcd %s %s; "+
			"see what kv has: flotilla kv scan PREFIX ('' for all keys)", verb, textutil.ShellWord(string(key)))
	}
	return err
}

func kvDel(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	key := readKey(s)
	revision, conditional := readExpectedRevision(s)
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		var r client.Result
		var err error
		if conditional {
			r, err = c.DeleteIf(ctx, key, revision)
		} else {
			r, err = c.Delete(ctx, key)
		}
		if err != nil {
			return mentionKeyspaces(err, "del", key)
		}
		return sh.ShowDone(c.Mode, fmt.Sprintf("%s: deleted at revision %d", escape.Bytes(key), r.Revision), struct {
			Key         string          `json:"key"`
			KeyEncoding string          `json:"key_encoding,omitempty"`
			Deleted     bool            `json:"deleted"`
			Revision    client.Revision `json:"revision"`
		}{protocol.AsText(key), protocol.EncodingOf(key), true, r.Revision})
	})
}

func kvScan(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	o := client.ScanOptions{Limit: int(s.Number("limit", 0, math.MaxInt32))}
	if s.OneOf("consistency", "linearizable", "stale") == "stale" {
		o.Consistency = protocol.Stale
	}

	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		// A scan may take any time, so --timeout applies to each page of keys. The scan as a whole
		// uses c.BaseCtx, which has no timeout.
		o.PageTimeout = c.Timeout
		t := shell.NewTable("key", "revision", "group", "value")
		for item, err := range c.Scan(c.BaseCtx, []byte(s.Args[0]), o) {
			if err != nil {
				return err
			}
			// JSON is printed item by item. The rows of a table are collected, and printed at
			// the end.
			if c.Mode != "json" {
				t.Row(escape.Bytes(item.Key), item.Revision, item.Group, escape.Bytes(item.Value))
			} else if err := shell.PrintJSON(sh.Out, itemJSON(item)); err != nil {
				return err
			}
		}
		if c.Mode == "json" {
			return nil
		}

		// The user may have meant a keyspace. The note is deferred so that it follows the table.
		if !t.HasRows() && sh.Terminal {
			defer sh.PrintNotes([]string{
				"kv shares no keys with keyspaces; for a keyspace's keys: flotilla etcd get " +
					textutil.ShellWord(s.Args[0]) + " --prefix",
			})
		}
		return sh.PrintTable(t)
	})
}

// itemJSON returns the JSON form of an item. The key and the value are each base64 if they are
// not UTF-8.
func itemJSON(i client.Item) any {
	return struct {
		Key         string          `json:"key"`
		KeyEncoding string          `json:"key_encoding,omitempty"`
		Value       string          `json:"value"`
		Encoding    string          `json:"encoding,omitempty"`
		Revision    client.Revision `json:"revision"`
		Group       uint64          `json:"group"`
	}{
		protocol.AsText(i.Key), protocol.EncodingOf(i.Key), protocol.AsText(i.Value),
		protocol.EncodingOf(i.Value), i.Revision, uint64(i.Group),
	}
}
