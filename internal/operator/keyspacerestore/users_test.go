package keyspacerestore

import (
	"bytes"
	"context"
	"errors"
	"io"
	"testing"

	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/format/state"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// oldNodes is a cluster of version 0.10, which refuses any choice of users.
type oldNodes struct {
	*fake
	access   ops.AccessSummary
	received []byte
}

func (c *oldNodes) Command(ctx context.Context, name string, request []byte) ([]byte, error) {
	switch name {
	case ops.ShowUpgrade.Name:
		return ops.ShowUpgrade.EncodeReply(ops.Upgrade{Level: level.Version10})
	case ops.ShowAccess.Name:
		return ops.ShowAccess.EncodeReply(c.access)
	}
	return c.fake.Command(ctx, name, request)
}

func (c *oldNodes) RestoreKeyspace(
	_ context.Context,
	_ string,
	r io.Reader,
	o client.RestoreOptions,
) (_ client.Imported, err error) {
	if o.LiveUsers || o.SavedUsers {
		return client.Imported{}, client.ErrUsage
	}
	c.received, err = io.ReadAll(r)
	return client.Imported{}, err
}

func TestADeletedKeyspaceGetsOutdatedUsersOnlyIfAsked(t *testing.T) {
	none, early, late := state.Auth{}, state.Auth{Revision: 2}, state.Auth{Revision: 2, Enabled: true, EnabledAt: 2}
	endsWith := func(last state.Auth, err error) func(context.Context) (state.Auth, error) {
		return func(context.Context) (state.Auth, error) { return last, err }
	}
	damaged := endsWith(none, backup.ErrNoMoment)
	for name, c := range map[string]struct {
		past        Past
		deletedHere bool
		want        error
	}{
		"the same users":            {Past{late, nil, endsWith(late, nil)}, true, nil},
		"Auth came later":           {Past{early, nil, endsWith(late, nil)}, true, ErrUsersChanged},
		"all users came later":      {Past{none, nil, endsWith(late, nil)}, true, ErrUsersChanged},
		"an old copy of the backup": {Past{early, endsWith(early, nil), endsWith(late, nil)}, true, ErrUsersChanged},
		"a backup that ends early":  {Past{late, nil, endsWith(early, nil)}, true, ErrUsersUnknown},
		"a backup without its key":  {Past{none, nil, endsWith(none, backup.ErrKey)}, true, ErrUsersNeedKey},
		"an unknown end":            {Past{early, nil, damaged}, true, ErrUsersUnknown},
		"the same, without users":   {Past{none, nil, damaged}, true, nil},
		"a file, in a new cluster":  {Past{early, nil, damaged}, false, nil},
		"a moment, in a new one":    {Past{early, endsWith(late, nil), damaged}, false, ErrUsersChanged},
	} {
		for _, savedUsers := range []bool{false, true} {
			cluster, want := &fake{present: ops.DescribedKeyspace{Deleted: c.deletedHere}}, c.want
			q := cluster.request()
			q.Past, q.Options.SavedUsers = &c.past, savedUsers
			if savedUsers {
				want = nil
			}
			_, err := Keyspace(t.Context(), cluster, q)
			if !errors.Is(err, want) || (err != nil && len(cluster.changes) > 0) {
				t.Errorf("%s, with SavedUsers %t: got %v after %q, want %v", name, savedUsers, err, cluster.changes, want)
			}
		}
	}
}

func TestOldNodesTakeTheSavedUsersOnlyIfAsked(t *testing.T) {
	on, off := ops.AccessSummary{AuthOn: true}, ops.AccessSummary{AuthOff: true}
	for name, c := range map[string]struct {
		live       ops.AccessSummary
		saved      state.Auth
		savedUsers bool
		want       error
	}{
		"no users":       {live: off},
		"live users":     {live: on, want: ErrCannotKeepUsers},
		"unknown users":  {want: ErrCannotKeepUsers},
		"saved users":    {live: off, saved: state.Auth{Revision: 2}, want: ErrCannotKeepUsers},
		"they are meant": {live: on, saved: state.Auth{Revision: 2}, savedUsers: true},
	} {
		var data bytes.Buffer
		testenv.Must(t, state.NewWriter(&data, state.Head{Revision: 1, Auth: c.saved}).Close())
		cluster := &oldNodes{fake: &fake{live: 7}, access: c.live}
		q := cluster.request()
		q.Options.SavedUsers = c.savedUsers
		q.Data = func() io.Reader { return bytes.NewReader(data.Bytes()) }

		_, err := Keyspace(t.Context(), cluster, q)
		if !errors.Is(err, c.want) || bytes.Equal(cluster.received, data.Bytes()) != (err == nil) {
			t.Errorf("%s: %d bytes have arrived: %v", name, len(cluster.received), err)
		}
	}
}

func TestOtherTenantImpliesTheSavedUsersAlsoForTheLiveGroup(t *testing.T) {
	f := &fake{live: 7}
	q := f.request()
	q.Source, q.OtherTenant = FromBackup(f, "a", &backup.State{Group: 7}, true), true
	_, err := Keyspace(t.Context(), f, q)
	if err != nil || f.options.LiveUsers || !f.options.Provenance.OtherTenant {
		t.Errorf("%+v: %v", f.options, err)
	}
}

// unfinalizedNodes is a cluster of version 0.10 that has kept the level of 0.9.
type unfinalizedNodes struct{ oldNodes }

func (c *unfinalizedNodes) Command(ctx context.Context, name string, request []byte) ([]byte, error) {
	if name == ops.ShowUpgrade.Name {
		return ops.ShowUpgrade.EncodeReply(ops.Upgrade{Level: level.MinServing - 1})
	}
	return c.oldNodes.Command(ctx, name, request)
}

func TestNothingIsRestoredBelowMinLevel(t *testing.T) {
	cluster := &unfinalizedNodes{oldNodes{fake: &fake{}}}
	q := cluster.request()
	q.Confirm = func(bool) error { return errors.New("the operator was asked") }
	if _, err := Keyspace(t.Context(), cluster, q); wire.CodeOf(err) != wire.CodeUnsafe || cluster.received != nil {
		t.Errorf("the nodes have received %q: %v", cluster.received, err)
	}
}
