package main

import (
	"bytes"
	"context"
	"fmt"
	"math"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/server/etcd"
)

// etcdPageKeys is how many keys get --prefix asks for at a time. With values of the largest default size, a page stays below what
// a node of 1 GiB lets one keyspace hold.
const etcdPageKeys = 100

// etcdCommand has a few of etcdctl's verbs, so that a keyspace can be tried with nothing else installed.
func etcdCommand(sh *shell) *cli.Command {
	const once = "how long to try, a `DURATION`"
	prefix := cmdline.Toggle("prefix", "take every key that begins with KEY ('' for all)")
	return &cli.Command{
		Name: "etcd", Usage: "write, read and watch the keys of a keyspace; for transactions, locks and passwords use etcdctl",
		Subcommands: []*cli.Command{
			{
				Name: "put", ArgsUsage: "KEY VALUE", Usage: "set KEY to VALUE; - reads it from stdin",
				Flags: etcdClientFlags(once, cmdline.Text("lease", "", "delete the key when the lease with this `ID` ends")), Action: cmdline.Action(sh.etcdPut),
			},
			{
				Name: "get", ArgsUsage: "KEY", Usage: "read KEY; -o raw writes the bytes alone",
				Flags: etcdClientFlags("how long to try for each page of keys, a `DURATION`",
					prefix, cmdline.Text("rev", "", "read what the keyspace held at revision `N` (default: now)")),
				Action: cmdline.Action(sh.etcdGet),
			},
			{
				Name: "del", ArgsUsage: "KEY", Usage: "delete KEY",
				Flags:  etcdClientFlags(once, prefix, cmdline.Toggle("yes", "do not ask before a prefix is deleted; an empty one needs it where there is no terminal to ask on")),
				Action: cmdline.Action(sh.etcdDel),
			},
			{
				Name: "watch", ArgsUsage: "KEY", Usage: "print each change of KEY, until Ctrl-C",
				Flags:  etcdClientFlags(untilBegun, prefix, cmdline.Text("rev", "", "begin with the changes of revision `N` (default: the next one)")),
				Action: cmdline.Action(sh.etcdWatch),
			},
			leaseCommand(sh),
		},
	}
}

// keyRange is one key or, if end is set, the keys from key up to but without end.
type keyRange struct{ key, end []byte }

// readKeyRange reads the argument KEY and --prefix.
func readKeyRange(s *cmdline.Settings) keyRange {
	if s.On("prefix") {
		return prefixRange([]byte(s.Args[0]))
	}
	return keyRange{key: readEtcdKey(s)}
}

func readEtcdKey(s *cmdline.Settings) []byte {
	if s.Args[0] == "" {
		s.Refuse("the key is empty")
	}
	return []byte(s.Args[0])
}

// prefixRange returns the keys that begin with prefix. For etcd, a zero byte is both the first key and the end of all keys.
func prefixRange(prefix []byte) keyRange {
	if len(prefix) == 0 {
		return keyRange{[]byte{0}, []byte{0}}
	}
	for i := len(prefix) - 1; i >= 0; i-- {
		if prefix[i] < 0xff {
			return keyRange{prefix, append(bytes.Clone(prefix[:i]), prefix[i]+1)}
		}
	}
	return keyRange{prefix, []byte{0}}
}

// readRevision reads --rev, which is 0 if it is not given.
func readRevision(s *cmdline.Settings) int64 { return int64(s.Number("rev", 0, math.MaxInt64)) }

func (sh *shell) etcdPut(ctx context.Context, s *cmdline.Settings) error {
	request := &pb.PutRequest{Key: readEtcdKey(s), Value: readValue(s, sh, etcd.MaxRequestBytes)}
	if s.Given("lease") {
		request.Lease = int64(readLeaseID(s, s.Text("lease")))
	}
	return withKeyspace(ctx, sh, s, func(ctx context.Context, k *keyspaceClient) error {
		r, err := etcdWrite(ctx, k, pb.NewKVClient, pb.KVClient.Put, request)
		if err != nil {
			return err
		}
		revision := r.GetHeader().GetRevision()
		return sh.doneAs(k.mode, fmt.Sprintf("%s: revision %d in keyspace %s", printable(request.Key), revision, k.name), struct {
			keyJSON
			Revision int64  `json:"revision"`
			Keyspace string `json:"keyspace"`
		}{keyAsJSON(request.Key), revision, k.name})
	})
}

func (sh *shell) etcdGet(ctx context.Context, s *cmdline.Settings) error {
	keys := readKeyRange(s)
	request := &pb.RangeRequest{Key: keys.key, RangeEnd: keys.end, Revision: readRevision(s), Limit: etcdPageKeys}
	if keys.end != nil && s.Text("output") == "raw" {
		s.Fault(s.Find("output"), "raw is for one key, not for --prefix")
	}
	return withKeyspace(ctx, sh, s, func(ctx context.Context, k *keyspaceClient) error {
		if keys.end != nil {
			return sh.etcdList(ctx, k, request)
		}
		r, err := etcdRead(ctx, k, pb.NewKVClient, pb.KVClient.Range, request)
		switch {
		case err != nil:
			return err
		case len(r.Kvs) == 0:
			return k.noSuchKey(keys.key)
		case k.mode == "raw":
			_, err = sh.binary().Write(r.Kvs[0].Value)
			return err
		}
		return sh.show(k.mode, printable(r.Kvs[0].Value), pairAsJSON(r.Kvs[0]))
	})
}

// etcdList prints a range page by page. All pages are read at the revision of the first, so they show one state of the keyspace.
func (sh *shell) etcdList(ctx context.Context, k *keyspaceClient, request *pb.RangeRequest) error {
	t := newTable("key", "value", "revision", "lease")
	for {
		page, err := etcdRead(ctx, k, pb.NewKVClient, pb.KVClient.Range, request)
		if err != nil {
			return err
		}
		for _, pair := range page.Kvs {
			if k.mode != "json" {
				t.row(printable(pair.Key), printable(pair.Value), pair.ModRevision, orDash(leaseID(pair.Lease).String()))
			} else if err := printJSON(sh.out, pairAsJSON(pair)); err != nil {
				return err
			}
		}
		if !page.More || len(page.Kvs) == 0 {
			break
		}
		request.Key = append(page.Kvs[len(page.Kvs)-1].Key, 0)
		if request.Revision == 0 {
			request.Revision = page.GetHeader().GetRevision()
		}
	}
	if k.mode == "json" {
		return nil
	}
	return t.print(sh.out)
}

func (sh *shell) etcdDel(ctx context.Context, s *cmdline.Settings) error {
	keys, yes := readKeyRange(s), s.On("yes")
	return withKeyspace(ctx, sh, s, func(ctx context.Context, k *keyspaceClient) error {
		l := loss{question: "Delete them?", yes: yes}
		if s.Args[0] == "" { // an empty prefix is often an unset variable
			l.question, l.strict = "Delete all keys of keyspace "+k.name+"?", true
		}
		if keys.end != nil && sh.attended && !yes { // a script finds the number in the result
			found, err := etcdRead(ctx, k, pb.NewKVClient, pb.KVClient.Range, &pb.RangeRequest{Key: keys.key, RangeEnd: keys.end, CountOnly: true})
			l.costs = k.keyCosts(found.GetCount(), err)
		}
		var r *pb.DeleteRangeResponse
		err := sh.giveUp(ctx, l, func() (err error) {
			r, err = etcdWrite(ctx, k, pb.NewKVClient, pb.KVClient.DeleteRange, &pb.DeleteRangeRequest{Key: keys.key, RangeEnd: keys.end})
			return err
		})
		switch {
		case err != nil:
			return err
		case r.Deleted == 0 && keys.end == nil:
			return k.noSuchKey(keys.key)
		}
		key, revision := []byte(s.Args[0]), r.GetHeader().GetRevision()
		said := fmt.Sprintf("%s: deleted at revision %d", printable(key), revision)
		if keys.end != nil {
			said = fmt.Sprintf("keys that begin with %q: %d deleted at revision %d", key, r.Deleted, revision)
		}
		return sh.doneAs(k.mode, said, struct {
			keyJSON
			Count    int64 `json:"count"`
			Revision int64 `json:"revision"`
		}{keyAsJSON(key), r.Deleted, revision})
	})
}

// keyJSON is a key as scripts see it: base64 if it is not UTF-8.
type keyJSON struct {
	Key         string `json:"key"`
	KeyEncoding string `json:"key_encoding,omitempty"`
}

func keyAsJSON(key []byte) keyJSON { return keyJSON{protocol.AsText(key), protocol.EncodingOf(key)} }

// pairJSON is a key of a keyspace with its value. Revision is that of its last change, which etcd calls mod_revision.
type pairJSON struct {
	keyJSON
	Value          string `json:"value"`
	Encoding       string `json:"encoding,omitempty"`
	Revision       int64  `json:"revision"`
	CreateRevision int64  `json:"create_revision,omitempty"`
	Version        int64  `json:"version,omitempty"`
	Lease          string `json:"lease,omitempty"`
}

func pairAsJSON(p *mvccpb.KeyValue) pairJSON {
	return pairJSON{
		keyAsJSON(p.Key), protocol.AsText(p.Value), protocol.EncodingOf(p.Value),
		p.ModRevision, p.CreateRevision, p.Version, leaseID(p.Lease).String(),
	}
}
