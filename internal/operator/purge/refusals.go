package purge

import (
	"fmt"
	"slices"
	"strings"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/format/stage"
	"flotilla/internal/operator/backupcheck"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// NotFoundError means that the backup holds no data of the name's last tenant.
type NotFoundError struct {
	Name string
	// Others describes the keyspaces of earlier tenants that the backup does hold.
	Others []string
}

// Error gives the reason for the refusal.
func (e *NotFoundError) Error() string {
	if len(e.Others) > 0 {
		return fmt.Sprintf("%v: it has nothing of the last keyspace %s", backup.ErrNoMoment, e.Name)
	}
	return fmt.Sprintf("%v: it has no keyspace %s", backup.ErrNoMoment, e.Name)
}

// Unwrap returns backup.ErrNoMoment.
func (e *NotFoundError) Unwrap() error { return backup.ErrNoMoment }

// UnknownTenantError means that no readable catalog says which tenants the name's groups belong to.
type UnknownTenantError struct {
	Name   string
	Groups []wire.GroupID
}

// Error gives the reason for the refusal.
func (e *UnknownTenantError) Error() string {
	return fmt.Sprintf("the backup has the groups %v under the name %s, and no catalog that can be read says whose they are",
		e.Groups, e.Name)
}

// OutdatedCatalogError means that only the saved catalog says who had the name last, and that no
// cluster keeps that catalog up to date.
type OutdatedCatalogError struct {
	Name string
	// Others describes the keyspaces of the name that the backup holds.
	Others []string
}

// Error gives the reason for the refusal.
func (e *OutdatedCatalogError) Error() string {
	return fmt.Sprintf("no cluster uploads to this backup, so it may not know the last tenant of %s", e.Name)
}

// NotDeletedError means that selected keyspaces still exist.
type NotDeletedError struct {
	Name   string
	Groups []wire.GroupID
	// InCluster is their status in the cluster. It is empty if the saved catalog has decided.
	InCluster []protocol.KeyspaceStatus
	// MayAdviseDeletion is set if the operator must have meant all of InCluster, so that it is safe
	// to suggest deleting them.
	MayAdviseDeletion bool
	// Purges are the commands that purge the name's most recent deleted keyspaces.
	Purges []textutil.Command
}

// Error gives the reason for the refusal.
func (e *NotDeletedError) Error() string {
	if len(e.InCluster) == 0 {
		return fmt.Sprintf("keyspace %s (groups %v) is not deleted in the saved catalog", e.Name, e.Groups)
	}
	var names []string
	for _, k := range e.InCluster {
		names = append(names, describeExisting(k))
	}
	if slices.Equal(names, []string{e.Name}) {
		return fmt.Sprintf("keyspace %s still exists", e.Name)
	}
	return fmt.Sprintf("keyspace %s still exists, as %s", e.Name, strings.Join(names, " and "))
}

func describeExisting(k protocol.KeyspaceStatus) string {
	if k.Stage == "" || !serving.IsSetAside(k) {
		return k.Name
	}
	return k.Name + " (" + serving.DescribeStage(k) + ")"
}

// maxAdvisedPurges bounds the commands in a refusal, for a name with many former tenants.
const maxAdvisedPurges = 5

// notDeleted returns the refusal for the selected keyspaces that still exist.
func (q *Request) notDeleted(undeleted, all []backup.Namesake, existing backupcheck.Running) *NotDeletedError {
	e := &NotDeletedError{Name: q.Name, Groups: groupsOf(undeleted)}
	for _, k := range all {
		_, exists := existing[k.Group]
		command := q.commandFor(k)
		isListed := slices.ContainsFunc(e.Purges, func(c textutil.Command) bool { return slices.Equal(c, command) })
		if k.HasData && !exists && !isListed {
			e.Purges = append(e.Purges, command)
		}
	}
	e.Purges = e.Purges[max(len(e.Purges)-maxAdvisedPurges, 0):]
	if existing[undeleted[0].Group].Name == "" {
		return e
	}

	e.MayAdviseDeletion = true
	for _, k := range undeleted {
		e.InCluster = append(e.InCluster, existing[k.Group])
		e.MayAdviseDeletion = e.MayAdviseDeletion && mayAdviseDeletion(k, existing[k.Group])
	}
	return e
}

// mayAdviseDeletion reports whether an operator who purges the name must mean k, whose status is
// present. That holds only for what a restore has left of a known tenant. A live keyspace may be a
// new tenant's, because the backup need not show that the name has had another.
func mayAdviseDeletion(k backup.Namesake, present protocol.KeyspaceStatus) bool {
	return stage.Parse(present.Stage) == stage.Replaced && k.Tenant != 0
}
