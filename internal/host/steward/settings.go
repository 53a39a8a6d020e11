package steward

import (
	"context"
	"fmt"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/format/property"
	"flotilla/raft/wire"
)

// Settings returns the settings of the cluster by name, in the form that Set accepts.
func (a *Admin) Settings(ctx context.Context) (map[string]string, error) {
	if err := a.s.cfg.Meta.CatchUp(ctx); err != nil {
		return nil, err
	}
	return a.show(wire.MetadataGroup), nil
}

// Set changes a setting of the cluster.
func (a *Admin) Set(ctx context.Context, name, value string) error {
	s, err := settings.Cluster.Require(name)
	if err != nil {
		return err
	}
	return a.set(ctx, wire.MetadataGroup, s, value)
}

// KeyspaceSettings is like Settings, but returns the settings of one keyspace.
func (a *Admin) KeyspaceSettings(ctx context.Context, keyspace string) (map[string]string, error) {
	id, err := a.FindKeyspace(ctx, keyspace)
	if err != nil {
		return nil, err
	}
	return a.show(id), nil
}

// SetKeyspace is like Set, but changes a setting of one keyspace.
func (a *Admin) SetKeyspace(ctx context.Context, keyspace, name, value string) error {
	set := func(id wire.GroupID) error {
		s, err := settings.Keyspace.Require(name)
		if err != nil {
			return err
		}
		return a.set(ctx, id, s, value)
	}
	if err := a.changeByName(ctx, keyspace, set); err != nil {
		return err
	}
	// A restore that could not bring this setting back has listed it as missing in the catalog. The
	// operator has now supplied it, so take it off that list.
	return a.SettleMissing(ctx, keyspace, name)
}

func (a *Admin) show(id wire.GroupID) map[string]string {
	v := a.s.cfg.Meta.View()
	g, _ := v.FindGroup(id)
	g.ID = id // in case the keyspace has just been deleted
	return settings.Values(v, &g)
}

// set changes the setting s of group id. It takes a copy of the group from the catalog, has s parse
// value into that copy, and proposes the resulting GroupSettings to group 0.
//
// It proposes only a value that is valid and changes something.
func (a *Admin) set(ctx context.Context, id wire.GroupID, s *settings.Setting, value string) error {
	return a.decideAndPropose(ctx, func(v *catalog.View) (catalog.Change, error) {
		g, _ := v.FindGroup(id)
		was := g.Settings
		if err := s.Set(v, &g, value); err != nil {
			return nil, err
		}
		if g.Settings.Equal(was) {
			return nil, nil
		}
		if err := settings.CheckLength(v, &g); err != nil {
			return nil, err
		}
		// requireSetting fails if the cluster's upgrade level is too low for this setting.
		return catalog.SetGroupSettings{ID: id, Was: was, Settings: g.Settings}, requireSetting(v, s)
	})
}

func conflictError(format string, args ...any) error {
	return &wire.Error{Code: wire.CodeConflict, Detail: fmt.Sprintf(format, args...)}
}

// SetBackup stores the destination of the continuous backup, without checking it. Programs should
// call Configure of package server/backup, which calls this.
func (a *Admin) SetBackup(ctx context.Context, b catalog.Backup) error {
	err := a.decideAndPropose(ctx, func(*catalog.View) (catalog.Change, error) {
		return catalog.SetBackup{Backup: b}, nil
	})
	if err != nil {
		return err
	}
	// A restore of the cluster may have listed the backup's settings as missing. They no
	// longer are.
	return a.SettleMissing(ctx, "", property.Backup)
}
