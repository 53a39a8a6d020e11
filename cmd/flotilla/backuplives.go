package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/server/backup"
)

// ownLife returns the id of the life that the cluster ships to.
func (c connection) ownLife(ctx context.Context) (string, error) {
	b, err := c.BackupSettings(ctx)
	if err != nil {
		return "", err
	}
	st, err := c.Status(ctx)
	if err != nil {
		return "", err
	}
	return cmp.Or(b.Life, st.ClusterID), nil
}

// shipsTo reports whether r reads the cluster's present life. The groups of any other have only their numbers in common with the cluster's.
func (c connection) shipsTo(r *backup.Reader, source backup.Source) bool {
	if source.URL != "" || source.Cluster == "" && source.Life == "" {
		return source.URL == ""
	}
	ctx, cancel := context.WithTimeout(c.base, c.timeout)
	defer cancel()
	own, err := c.ownLife(ctx)
	return err == nil && own == r.Life()
}

// offerOtherLives names the other lives of the place if err says that this one lacks a keyspace or a moment. After a rebuild, the
// present life is the latest too, and what the user looks for is in the one before.
func offerOtherLives(ctx context.Context, r *backup.Reader, name string, err error) error {
	if !errors.Is(err, backup.ErrNoMoment) || is[*backup.ObjectError](err) {
		return err
	}
	others, _ := r.OtherLives(ctx) // err is of use without them
	if len(others) == 0 {
		return err
	}
	return fail(exitPrecondition, err, fmt.Sprintf("only the life %s was read; choose another with --life %s; "+
		"'flotilla backup lives' has their dates, and 'flotilla backup list %s --life ID' what each can restore", r.Life(), strings.Join(others, " or --life "), name))
}

func (sh *shell) backupLives(ctx context.Context, s *cmdline.Settings) error {
	source := backup.Source{Location: readLocation(s)}
	if source.URL == "" {
		return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
			own, err := c.ownSource(ctx, source)
			if err != nil {
				return err
			}
			return sh.printLives(c.base, c.mode, own)
		})
	}
	mode := readOutput(s, sh)
	if err := s.Err(); err != nil {
		return err
	}
	ctx, stop := untilSignal(ctx)
	defer stop()
	return sh.printLives(ctx, mode, source)
}

// listedLife is the JSON form of a line of backup lives.
type listedLife struct {
	backup.Life
	Present bool `json:"present,omitzero"`
}

func (sh *shell) printLives(ctx context.Context, mode string, source backup.Source) error {
	lives, err := backup.Lives(ctx, source.Location)
	if err != nil {
		return backupFault(err)
	}
	t := newTable("life", "name", "began", "last written", "note")
	for _, l := range lives {
		line, note := listedLife{l, l.ID == source.Life}, ""
		if line.Present {
			note = "the present one"
		}
		t.row(l.ID, l.Name, l.Began.Format(time.RFC3339), l.Last.Format(time.RFC3339), note)
		if mode == "json" {
			err = errors.Join(err, printJSON(sh.out, line))
		}
	}
	if mode == "json" {
		return err
	}
	return t.print(sh.out)
}
