package etcd

import (
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// oldTransactions has JSON that etcd 3.5 takes, each with its meaning in strict JSON.
var oldTransactions = map[string]string{
	`null`:             `{}`,
	`{} {"success":1}`: `{}`,

	`{"compare":[{"key":"YQ==\n","range_end":"YmJi\r\nYg==\r\n"}]}`: `{"compare":[{"key":"YQ==","range_end":"YmJiYg=="}]}`,
	`{"compare":[{"key":[97,255],"range_end":"-_8"}]}`:              `{"compare":[{"key":"Yf8=","range_end":"+/8="}]}`,

	`{"compare":[{"key":"YQ==","key":"Yg=="}]}`:              `{"compare":[{"key":"Yg=="}]}`,
	`{"compare":[{"range_end":"YQ==","rangeEnd":""}]}`:       `{"compare":[{}]}`,
	`{"compare":[{},{}],"compare":[{}],"x":[{"y":null}]}`:    `{"compare":[{}]}`,
	`{"compare":[{"version":0,"mod_revision":7,"lease":0}]}`: `{"compare":[{"mod_revision":7}]}`,
	`{"compare":[{"version":3,"value":"","lease":null}]}`:    `{"compare":[{"version":3}]}`,
	`{"compare":[{"version":" 3","lease":"null"}]}`:          `{"compare":[{"version":3}]}`,

	`{"failure":[{"request_txn":{"success":[{"requestPut":{"key":[97]},"request_range":null}]}}]}`: `{"failure":[{"request_txn":{"success":[{"request_put":{"key":"YQ=="}}]}}]}`,
}

func TestOldJSON(t *testing.T) {
	for old, strict := range oldTransactions {
		var got, want pb.TxnRequest
		if err := strictJSON.Unmarshal([]byte(strict), &want); err != nil {
			t.Fatal(err)
		}
		if err := parseOldJSON([]byte(old), &got); err != nil || !proto.Equal(&got, &want) {
			t.Errorf("%s is read as %v, %v; want %v", old, &got, err, &want)
		}
	}

	const levels = maxDepth / 2
	for _, bad := range []string{
		`[]`,
		`{"compare":[{"key":"YQ=="}]`,
		`{"compare":[{"key":"YQ=="}}}`,
		`{"compare":{}}`,
		`{"compare":[null]}`,
		`{"compare":[{"key":"!"}]}`,
		`{"compare":[{"key":[256]}]}`,
		`{"compare":[{"version":""}]}`,
		`{"compare":[{"version":"1,\"lease\":2"}]}`,
		strings.Repeat(`{"success":[{"request_txn":`, levels) + "{}" + strings.Repeat(`}]}`, levels),
	} {
		var got pb.TxnRequest
		if parseOldJSON([]byte(bad), &got) == nil {
			t.Errorf("%.100s is read as %.100s", bad, &got)
		}
	}
}

// FuzzOldJSON checks that the two parsers agree on the meaning of all that both take.
func FuzzOldJSON(f *testing.F) {
	for old, strict := range oldTransactions {
		f.Add([]byte(old))
		f.Add([]byte(strict))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		var got, want pb.TxnRequest
		err := parseOldJSON(text, &got)
		if strictJSON.Unmarshal(text, &want) == nil && err == nil && !proto.Equal(&got, &want) {
			t.Errorf("%s is read as %v, want %v", text, &got, &want)
		}
	})
}
