//go:build programs && linux && manual

package programs

import (
	"slices"
	"strconv"
)

const (
	bucketCertificate = home + "/bucket.crt"
	bucketCredentials = home + "/bucket.credentials"
)

// startBackup starts an S3 server on a host of its own, and the continuous backup to it.
func (y *year) startBackup() {
	y.bucket = y.host("bucket", 20)
	address := y.bucket.ip + ":9000"
	y.ca.step("certificate", "create", y.bucket.ip, bucketCertificate, "bucket.key",
		"--profile", "self-signed", "--subtle", "--no-password", "--insecure")
	y.write("bucket.credentials", "[default]\naws_access_key_id = trial\naws_secret_access_key = trial\n")
	y.run("chmod", "600", bucketCredentials)
	y.start("bucket", y.bucket.on(path(y.T, s3Server), address, bucketCertificate, "bucket.key")...)
	y.until("the bucket listens", func() error { return contains(y.log("bucket"), address) })
	y.admin("backup", "configure", "--to", "s3://backups/year", "--s3-endpoint", "https://"+address,
		"--s3-region", "test", "--credentials", bucketCredentials)
}

// stopBucket makes the bucket's host refuse all connections. The server keeps its objects.
func (y *year) stopBucket() {
	y.bucket.filter("input", "meta l4proto tcp reject with tcp reset")
	y.say("the bucket is down")
}

func (y *year) resumeBucket() {
	y.bucket.heal()
	y.say("the bucket is back")
}

// judgeBackup restores the oldest tenant and all that have left, each to its last write. One of
// them has left while the bucket was down. Then flotilla compares the backup with all keyspaces.
func (y *year) judgeBackup() {
	for _, t := range slices.Concat(y.tenants[:1], y.departed) {
		name := t.name + "-restored"
		// The restore is refused while the backup lacks that revision.
		y.await("the backup restores "+t.name, func() error {
			_, err := y.try(y.operator("keyspace", "restore", t.name, "--as", name,
				"--revision", strconv.FormatInt(t.revision, 10), "--credentials", bucketCredentials)...)
			return err
		})
		y.judgeKept(name, t.acknowledged, y.read(y.connect(y.ca.admitTenant(name)), keyPrefix))
	}
	y.admin("backup", "verify", "--credentials", bucketCredentials)
	y.say("the backup is verified")
}
