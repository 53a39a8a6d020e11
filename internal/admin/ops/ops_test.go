package ops

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

func TestEveryRowIsComplete(t *testing.T) {
	seen := map[string]bool{}
	for o := range All() {
		for fault, found := range map[string]bool{
			"has no name of its own":                       o.Name == "" || seen[o.Name],
			"has no action":                                o.Action == "",
			"has a useless level":                          o.Level != 0 && (o.Level <= level.MinServing || o.Level > level.Top),
			"has no rights":                                o.Rights == 0,
			"has no retry rule":                            o.Retry == 0,
			"has no audit rule":                            o.Audit == 0,
			"changes something without needing all rights": o.Retry != Read && o.Rights != Admins,
			"changes something without being logged":       o.Retry != Read && o.Audit != LogChange,
			"is a command with a trait of numbered operations": byName[o.Name] == o &&
				(o.Has(AtNode|WithValue) || o.Retry == UntilUpload),
		} {
			if found {
				t.Errorf("%q %s", o.Name, fault)
			}
		}
		seen[o.Name] = true
	}
}

// newer is the record older, as a later version might have it.
type (
	older struct {
		Name  string      `max:"text"`
		Nodes []olderNode `max:"nodes"`
	}
	olderNode struct{ ID wire.NodeID }
	newer     struct {
		Name   string
		Nodes  []newerNode
		DryRun bool      `record:",optional"`
		Lists  [][]int64 `record:",optional"`
		Data   []byte    `record:",optional"`
	}
	newerNode struct {
		ID   wire.NodeID
		Zone string `record:",optional"`
	}
)

var (
	olderCommand = Command[older, older]{&Op{}}
	plain        = newer{Name: "a", Nodes: []newerNode{{ID: 1}, {ID: 2}}}
	grown        = []newer{
		{Name: "a", Nodes: []newerNode{{1, "east"}, {2, ""}}},
		{Name: "a", Nodes: plain.Nodes, DryRun: true},
		{Name: "a", Nodes: plain.Nodes, Lists: [][]int64{{1, -1}, nil, {2}}},
		{Name: "a", Nodes: plain.Nodes, Lists: [][]int64{{1}}, Data: []byte("x")},
	}
)

// fixedReply is a Sender with a fixed reply.
type fixedReply []byte

func (a fixedReply) Command(context.Context, string, []byte) ([]byte, error) { return a, nil }

func TestAddedFieldsAreSkippedInRepliesButNotInRequests(t *testing.T) {
	want := older{"a", []olderNode{{1}, {2}}}
	if got, err := olderCommand.DecodeRequest(strict.Marshal(&plain)); err != nil || !cmp.Equal(got, want) {
		t.Errorf("a request that sets no new field: %+v, %v", got, err)
	}

	got, err := (Command[None, newer]{&Op{}}).Call(t.Context(), fixedReply(strict.Marshal(&want)), None{})
	if err != nil || !cmp.Equal(got, plain) {
		t.Errorf("the reply of an older node: %+v, %v", got, err)
	}

	for _, v := range grown {
		encoded := strict.Marshal(&v)
		got, err := olderCommand.Call(t.Context(), fixedReply(encoded), older{})
		if err != nil || !cmp.Equal(got, want) {
			t.Errorf("reply %+v: %+v, %v", v, got, err)
		}
		if _, err := olderCommand.DecodeRequest(encoded); !errors.Is(err, ErrNewerRequest) {
			t.Errorf("request %+v: %v", v, err)
		}
		for n := range encoded {
			if _, err := olderCommand.DecodeRequest(encoded[:n]); wire.CodeOf(err) != wire.CodeBadRequest {
				t.Errorf("the first %d bytes of request %+v: %v", n, v, err)
			}
		}
	}
}

func TestRecordsAreBounded(t *testing.T) {
	for name, encoded := range map[string][]byte{
		"long text":    strict.Marshal(&newer{Name: strings.Repeat("a", 513)}),
		"long list":    strict.Marshal(&newer{Nodes: make([]newerNode, 129)}),
		"large":        strict.Marshal(&newer{Data: make([]byte, MaxRequestBytes)}),
		"false count":  {0x93, 0xa0, 0x90, 0xdd, 0xff, 0xff, 0xff, 0xff},
		"endless nest": append([]byte{0x93, 0xa0, 0x90}, bytes.Repeat([]byte{0x91}, 100_000)...),
	} {
		if _, err := olderCommand.DecodeRequest(encoded); wire.CodeOf(err) != wire.CodeBadRequest {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := (Command[None, newer]{}).EncodeReply(newer{Data: make([]byte, MaxReplyBytes)}); err == nil {
		t.Error("a reply over the limit was encoded")
	}
}

// No bytes make a node or a client panic, both agree on what is well formed, and what they accept
// survives a round trip.
func FuzzRecords(f *testing.F) {
	f.Add(strict.Marshal(&plain))
	for _, v := range grown {
		f.Add(strict.Marshal(&v))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		_, refused := olderCommand.DecodeRequest(b)
		reply, err := olderCommand.Call(t.Context(), fixedReply(b), older{})
		if len(b) <= MaxRequestBytes && (err == nil) != (refused == nil || errors.Is(refused, ErrNewerRequest)) {
			t.Fatalf("as a request: %v; as a reply: %v", refused, err)
		}
		again, err := olderCommand.DecodeRequest(strict.Marshal(&reply))
		if err != nil || !cmp.Equal(again, reply) {
			t.Fatalf("%+v became %+v, %v", reply, again, err)
		}
	})
}
