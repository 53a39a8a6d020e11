package purge

import (
	"context"
	"errors"
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/backupcheck"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// fakeBackup holds the keyspaces that were called "shop".
type fakeBackup struct {
	Backup
	namesakes []backup.Namesake
	deleted   []wire.GroupID
	origins   []ops.Origin
	past      []backup.PastKeyspace
	hasWriter bool
	erased    []wire.GroupID
}

func (b *fakeBackup) Namesakes(context.Context, string) ([]backup.Namesake, error) {
	return b.namesakes, nil
}

func (b *fakeBackup) NewestCatalog(context.Context) (*catalog.View, error) {
	return &catalog.View{}, nil
}

func (b *fakeBackup) Deleted(context.Context, []wire.GroupID) ([]wire.GroupID, error) {
	return b.deleted, nil
}

func (b *fakeBackup) Origins(context.Context) (ops.Origins, error) {
	return ops.Origins{Keyspaces: b.origins, Recorded: true, RecordsFollowers: true}, nil
}

func (b *fakeBackup) PastKeyspaces(context.Context) ([]backup.PastKeyspace, error) {
	return b.past, nil
}

func (b *fakeBackup) KeepsVersions(context.Context) (bool, error) { return false, nil }

func (b *fakeBackup) HasWriter(context.Context, func() (bool, error)) (bool, error) {
	return b.hasWriter, nil
}

func (b *fakeBackup) Purge(_ context.Context, ids []wire.GroupID) (backup.Purged, error) {
	b.erased = append(b.erased, ids...)
	return backup.Purged{}, nil
}

type groups = []wire.GroupID

const earlierTenant, lastTenant = 0xa, 0xb

// twoTenants is a name that belonged to one tenant, and then to another that was restored once.
var twoTenants = []backup.Namesake{
	{Group: 3, Tenant: earlierTenant, HasData: true},
	{Group: 5, Tenant: lastTenant, HasData: true},
	{Group: 7, Tenant: lastTenant, HasData: true},
}

func is[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}

func TestAPurgeSelectsOnlyTheDeletedGroupsThatAreMeant(t *testing.T) {
	noTenants := []backup.Namesake{{Group: 3, HasData: true}}
	for name, c := range map[string]struct {
		q         Request
		namesakes []backup.Namesake
		deleted   groups
		want      groups
		refusal   func(error) bool
	}{
		"the last tenant":         {Request{}, twoTenants, groups{3, 5, 7}, groups{5, 7}, nil},
		"the last tenant is live": {Request{}, twoTenants, groups{3, 5}, nil, is[*NotDeletedError]},
		"earlier":                 {Request{Earlier: true}, twoTenants, groups{3, 5}, groups{3, 5}, nil},
		"a tenant":                {Request{Tenant: earlierTenant}, twoTenants, groups{3, 5, 7}, groups{3}, nil},
		"part of a live tenant":   {Request{Tenant: lastTenant}, twoTenants, groups{3, 5}, groups{5}, nil},
		"a tenant without data":   {Request{Tenant: 0xc}, twoTenants, groups{3, 5, 7}, nil, nil},
		"a group":                 {Request{Group: 5}, twoTenants, groups{3, 5, 7}, groups{5}, nil},
		"a live group":            {Request{Group: 7}, twoTenants, groups{3, 5}, nil, is[*NotDeletedError]},
		"forced":                  {Request{Force: true}, twoTenants, nil, groups{5, 7}, nil},
		"an unknown name":         {Request{}, nil, nil, nil, is[*NotFoundError]},
		"an unknown tenant":       {Request{}, noTenants, groups{3}, nil, is[*UnknownTenantError]},
		"its group":               {Request{Group: 3}, noTenants, groups{3}, groups{3}, nil},
	} {
		c.q.Name = "shop"
		b := &fakeBackup{namesakes: c.namesakes, deleted: c.deleted, hasWriter: true}
		plan, err := Prepare(t.Context(), backupcheck.Cluster{}, b, c.q)
		if c.refusal != nil {
			if !c.refusal(err) {
				t.Errorf("%s: got the groups %v and the error %v", name, plan.Groups, err)
			}
		} else if err != nil || !slices.Equal(plan.Groups, c.want) {
			t.Errorf("%s: got %v, %v; want %v", name, plan.Groups, err, c.want)
		}
	}
}

func TestTheDeletionOfALiveKeyspaceIsNeverAdvised(t *testing.T) {
	q := Request{Name: "shop"}
	for stage, want := range map[string]bool{"live": false, "kept": false, "replaced": true} {
		existing := backupcheck.Running{7: protocol.KeyspaceStatus{Name: "shop", Group: 7, Stage: stage}}
		if e := q.notDeleted(twoTenants[2:], twoTenants[1:], existing); e.MayAdviseDeletion != want {
			t.Errorf("a deletion of a %s keyspace is advised: %v, want %v", stage, e.MayAdviseDeletion, want)
		}
	}
}

func TestAWriterThatAppearsDuringTheQuestionStopsAForcedPurge(t *testing.T) {
	b := &fakeBackup{namesakes: twoTenants}
	plan, err := Prepare(t.Context(), backupcheck.Cluster{}, b, Request{
		Name:         "shop",
		Force:        true,
		ClientConfig: func([]string) (*client.Config, error) { return nil, nil },
		Confirm: func(groups) error {
			b.hasWriter = true
			return nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := plan.Execute(t.Context()); !errors.Is(err, ErrRunningCluster) || len(b.erased) > 0 {
		t.Errorf("got %v, and the groups %v are erased", err, b.erased)
	}
}

func TestARepeatedPurgeStillFindsTheCopies(t *testing.T) {
	shop := ops.Origin{Group: 5, Name: "shop", OwnName: "shop", Tenant: lastTenant, Deleted: true}
	twin := ops.Origin{Group: 8, Name: "twin", OwnName: "twin", Tenant: 0xc, CopyOf: []uint64{lastTenant}}
	mail := ops.Origin{Group: 9, Name: "mail", OwnName: "mail", Tenant: 0xd}
	b := &fakeBackup{origins: []ops.Origin{twin, mail}, past: []backup.PastKeyspace{{Origin: shop}}}
	plan, err := Prepare(t.Context(), backupcheck.Cluster{}, b, Request{Name: "shop"})
	if err != nil {
		t.Fatal(err)
	}
	left, err := plan.Search(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	err = left.Check("0 B are removed", Consent{Unchecked: true})
	if e, _ := errors.AsType[*IncompleteError](err); e == nil || !slices.Equal(e.Seen, []string{"twin"}) {
		t.Errorf("got %v, want the copy twin", err)
	}
	if got, want := plan.CommandToRepeat().String(), "flotilla backup purge shop --tenant 000000000000000b"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// The subject goes into the commands that are advised for the backup's former locations.
func TestARepeatedPurgeIsAboutTheTenantThatWasPurged(t *testing.T) {
	deleted := func(group wire.GroupID, tenant uint64) backup.PastKeyspace {
		return backup.PastKeyspace{Group: group, OwnName: "shop", Tenant: tenant, Deleted: true}
	}
	two := []backup.PastKeyspace{deleted(3, earlierTenant), deleted(5, lastTenant)}
	unknown := []backup.PastKeyspace{deleted(3, 0), deleted(5, 0)}
	for name, c := range map[string]struct {
		earlier bool
		past    []backup.PastKeyspace
		tenant  uint64
		repeat  string
	}{
		"the last tenant": {false, two, lastTenant, " --tenant 000000000000000b"},
		"all tenants":     {true, two, 0, " --earlier"},
		"unknown tenants": {false, unknown, 0, ""},
	} {
		q := Request{Name: "shop", Earlier: c.earlier}
		plan, err := Prepare(t.Context(), backupcheck.Cluster{}, &fakeBackup{past: c.past}, q)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if s := plan.Subject; s.Tenant != c.tenant || (c.tenant == 0 && s.Group != 0) {
			t.Errorf("%s: got the subject %+v, want tenant %x", name, s, c.tenant)
		}
		if got, want := plan.CommandToRepeat().String(), "flotilla backup purge shop"+c.repeat; got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}
