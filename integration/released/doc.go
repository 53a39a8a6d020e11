// Package released checks that whatever a release has stored opens whole, without running that
// release.
//
// Each archive in testdata is a fixture. Package record has made it with the released program, and
// scripts/fixtures.sh runs that. A fixture stands for data that users have, so a failing test is no
// reason to record it again. An archive holds:
//
//	node-1, node-2, node-3  the data directories of killed nodes; node 3 lacks the last writes
//	saved.snap              the file of `snapshot save`
//	backup                  the continuous backup, from 0.3 on
//	certs                   the certificates and keys of that cluster, which protect nothing else
//	expected.json           what the released program has answered, as an Expected
//
// The fixture of a standby has two sites of one node each, in node-1 and source-node-1. It has no
// snapshot file, and its backup is encrypted to the key in backup.key.
//
// To look at one, run: tar -xOf testdata/0.3.tar.zst expected.json
package released
