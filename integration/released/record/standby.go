package main

import (
	"context"
	"fmt"
	"os"

	"filippo.io/age"

	"flotilla/integration/released"
)

// recordStandby runs two sites of one node each. One follows the keyspaces of the other, and keeps
// an encrypted backup.
func recordStandby() (e released.Expected) {
	source, standby := newLoad(startCluster(released.SourceSite, 1)), newLoad(startCluster("", 1))
	followed := []string{released.Copied, released.Linked}
	for _, name := range append(followed, released.Moved) {
		source.create(name)
		source.grant(name, 7)
		source.put(name, "leased", "1", 7)
	}
	source.command("keyspace", "set", released.Copied, "audit-writes", "on")
	source.enableAuth(released.Copied)
	source.trust(released.Copied)

	//lint:ignore SA1019 The fixture needs the kind of key to which existing backups are encrypted.
	key := get(age.GenerateX25519Identity())
	must(os.WriteFile(released.KeyFile, []byte(key.String()+"\n"), 0o600))
	standby.command("backup", "configure", "--to", released.BackupPlace, "--encrypt-to", key.Recipient().String())
	standby.declareStandbyOf(source, released.Copied+"*")
	standby.follow(source, released.Linked)
	standby.follow(source, released.Moved)
	until(func(context.Context) error {
		_, err := standby.tryCommand("keyspace", "switch", released.Moved, "--ignore-writers", "--yes")
		return err
	})
	standby.connect(released.Moved)
	// These writes give the copies the history that a Content has.
	for i := range 4 {
		standby.put(released.Moved, "after the switch", fmt.Sprint(i), 0)
		for _, name := range followed {
			source.put(name, "app/through the link", fmt.Sprint(i), 0)
		}
	}

	// A follower refuses linearizable reads, so its content is read at its source.
	moved := standby.keyspace(released.Moved)
	state := func() released.State {
		s := released.State{Keyspaces: map[string]released.Keyspace{released.Moved: moved}}
		for _, name := range followed {
			s.Keyspaces[name] = source.keyspace(name)
		}
		return s
	}
	e.Saved = state()
	var wanted []span
	for _, k := range rows[keyspaceRow](standby.cluster, "keyspace", "list") {
		wanted = append(wanted, span{k.Group, e.Saved.Keyspaces[k.Name].Revision})
	}
	standby.awaitSpans(wanted)
	standby.checkLevel()

	standby.kill(1)
	for _, name := range followed {
		source.put(name, "last", "only at the source", 7)
	}
	e.Final = state()
	source.kill(1)
	e.Peers = append(standby.peers, source.peers...)
	return e
}

// declareStandbyOf makes the cluster copy the keyspaces of source that match a pattern.
func (l *load) declareStandbyOf(source *load, pattern string) {
	const file = "../standby.yaml"
	declaration := fmt.Sprintf("standby:\n  of: [%q]\n  credentials: %s\n  keyspaces: [%q]\n",
		source.etcd[0], source.credentials("standby", "--role", "standby"), pattern)
	must(os.WriteFile(file, []byte(declaration), 0o600))
	l.command("apply", "-f", file)
}

// follow links a single keyspace to the one of the same name at source.
func (l *load) follow(source *load, name string) {
	l.command("keyspace", "follow", name,
		"--from", "https://"+source.etcd[0], "--credentials", source.credentials(name, "--keyspace", name))
}

// credentials issues a client's certificate, and returns the absolute path of its folder.
func (l *load) credentials(name string, flags ...string) string {
	l.issue("client", name, flags...)
	return released.WorkingDir + l.certDir(name)
}
