package keyspace

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
)

func TestEachRefusalIsPrintedOnce(t *testing.T) {
	var failures []error
	for pair := range strings.FieldsSeq("a:down b:taken e:taken d:down c:taken f:full") {
		name, message, _ := strings.Cut(pair, ":")
		failures = append(failures, &client.Error{Op: "create", Key: name, Message: message})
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

func TestNoCallStartsAfterAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var names []string
		for i := range connect.MaxParallel + 3 {
			names = append(names, fmt.Sprint("k", i))
		}
		var calls atomic.Int64
		failFirst := func(_ context.Context, _ connect.Connection, r *result) error {
			calls.Add(1)
			time.Sleep(time.Second)
			if r.Name == names[0] {
				return client.ErrUnavailable
			}
			time.Sleep(time.Second)
			return client.ErrNotFound
		}

		c := connect.Connection{Client: new(client.Client), BaseCtx: t.Context(), Timeout: time.Minute}
		err := eachKeyspace(c, &shell.Shell{Out: io.Discard, Err: io.Discard}, names, "made", failFirst)
		want := "3 more were not tried, from " + names[connect.MaxParallel] + " on"
		if calls.Load() != connect.MaxParallel || !strings.HasSuffix(fmt.Sprint(err), want) {
			t.Errorf("after %d calls: %v", calls.Load(), err)
		}
	})
}
