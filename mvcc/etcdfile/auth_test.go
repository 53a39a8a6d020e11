package etcdfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/state"
)

func encoded(m proto.Message) []byte {
	b, _ := proto.Marshal(m)
	return b
}

func withUsers() contents {
	user := func(name string, noPassword bool, hash string, roles ...string) []byte {
		return encoded(&authpb.User{
			Name:     []byte(name),
			Password: []byte(hash),
			Roles:    roles,
			Options:  &authpb.UserAddOptions{NoPassword: noPassword},
		})
	}
	return contents{
		"key": nil, "meta": nil,
		"auth":      {"authEnabled": {1}, "authRevision": binary.BigEndian.AppendUint64(nil, 9)},
		"authUsers": {"root": user("root", false, "$2a$10$hash", "app", "root"), "cert": user("cert", true, "", "app")},
		"authRoles": {"app": encoded(&authpb.Role{Name: []byte("app"), KeyPermission: []*authpb.Permission{
			{Key: []byte("a")}, {PermType: authpb.Permission_READWRITE, Key: []byte("b"), RangeEnd: []byte{0}},
		}})},
	}
}

func TestUsersAndRolesGoBothWays(t *testing.T) {
	want := withUsers()
	stream, summary, err := convert(t, summed(databaseOf(t, 4096, want)), 0)
	must(t, err)
	if !summary.HasAuth || summary.Size == 0 || len(summary.Notes) > 0 {
		t.Errorf("%+v", summary)
	}

	db, err := FromState(t.Context(), bytes.NewReader(stream), t.TempDir())
	must(t, err)
	defer db.Close()
	tx, err := db.db.Begin(false)
	must(t, err)
	defer tx.Rollback()

	for bucket, pairs := range want {
		for key, value := range pairs {
			if got := tx.Bucket([]byte(bucket)).Get([]byte(key)); !bytes.Equal(got, value) {
				t.Errorf("%s of %s: %q, want %q", key, bucket, got, value)
			}
		}
	}
}

func TestAnEtcdWithoutUsersGivesTheOldFormat(t *testing.T) {
	c := contents{
		"key":       nil,
		"meta":      nil,
		"auth":      {"authRevision": binary.BigEndian.AppendUint64(nil, 1)},
		"authUsers": nil,
	}
	stream, summary, err := convert(t, databaseOf(t, 4096, c), 0)
	if err != nil || summary.HasAuth || !bytes.HasPrefix(stream, []byte("FLKS\x01")) {
		t.Errorf("%q, %+v, %v", stream, summary, err)
	}
}

func TestImportSaysWhyItRefusesUsers(t *testing.T) {
	for want, value := range map[string][]byte{
		`user "root" is too large`: encoded(&authpb.User{Name: []byte("root"), Password: make([]byte, state.MaxUser)}),
		"no user root":             encoded(&authpb.User{Name: []byte("root")}),
		"malformed user":           {0xff},
	} {
		c := withUsers()
		c["authUsers"]["root"] = value
		_, err := ToState(t.Context(), io.Discard, bytes.NewReader(databaseOf(t, 4096, c)), t.TempDir(), 0)
		if fault, _ := errors.AsType[Fault](err); !strings.Contains(string(fault), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}
