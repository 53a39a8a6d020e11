package cluster

import (
	"errors"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"flotilla/client/declared"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
)

// forceQuotaFlag is not a cmdline.Text, whose help would offer a variable of the environment.
func forceQuotaFlag() cli.Flag {
	return &cli.StringFlag{
		Name:  "force-quota",
		Usage: "lower the quotas of these keyspaces even below their sizes, which stops their writes, `NAME[,NAME]`",
	}
}

// readForcedQuotas marks the keyspaces that --force-quota names. The flag takes names, so that a
// pipeline cannot carry it for all tenants.
func readForcedQuotas(s *cmdline.Settings, keyspaces []declared.Keyspace) {
	flag := s.Find("force-quota")
	if flag.Value != "" && s.Inherited(flag) {
		s.Invalid(flag, "--force-quota is dangerous and is not taken from the environment: "+
			"unset it there, and give the flag if you mean it")
	}
	for _, name := range s.Items(flag) {
		i := slices.IndexFunc(keyspaces, func(k declared.Keyspace) bool { return k.Name == name })
		if i < 0 || keyspaces[i].Quota == "" {
			s.Invalid(flag, "the files declare no quota for a keyspace %q", name)
			continue
		}
		keyspaces[i].ForceQuota = true
	}
}

// adviseOnQuotas gives a declared.QuotaError its exit code and hint. It returns any other err as it
// is.
func adviseOnQuotas(err error) error {
	refused, ok := errors.AsType[declared.QuotaError](err)
	if !ok {
		return err
	}
	var names []string
	for _, c := range refused[:min(len(refused), maxListedChanges)] {
		names = append(names, c.Keyspace)
	}
	return exit.Named(exit.Refused, "unsafe", err, "raise the quota in the file, or delete keys and compact first, "+
		"or stop the writes by adding --force-quota "+strings.Join(names, ","))
}
