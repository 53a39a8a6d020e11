package keyspace

import (
	"errors"
	"strings"
	"testing"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/connect"
)

func TestEachRefusalIsPrintedOnce(t *testing.T) {
	var failures []error
	for pair := range strings.FieldsSeq("a:down b:taken e:taken d:down c:taken f:full") {
		name, message, _ := strings.Cut(pair, ":")
		failures = append(failures, &client.Error{Op: "create", Key: name, Problem: protocol.Problem{Message: message}})
	}
	const want = `create "a": down
likewise: d
create "b": taken
likewise: c e
create "f": full`
	if got := errors.Join(connect.GroupFailures(failures)...).Error(); got != want {
		t.Error(got)
	}
}
