# shellcheck shell=bash
# The trial of the backup, for installed.sh and helm.sh to source. They supply says and eventually.

# s3_certificates HOSTS writes a private CA and the server's certificate for HOSTS, such as DNS:a,IP:b, to the directory s3.
s3_certificates() {
	local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2)
	mkdir -p s3
	"${new[@]}" -subj /CN=authority -keyout s3/ca.key -out s3/ca.crt 2>/dev/null
	"${new[@]}" -subj /CN=s3 -CA s3/ca.crt -CAkey s3/ca.key -addext basicConstraints=CA:FALSE -addext "subjectAltName=$1" \
		-keyout s3/tls.key -out s3/tls.crt 2>/dev/null
	chmod -R a+rX s3 # the containers have other users
}

# rewinds KEYSPACE FLOTILLA... makes a keyspace, overwrites a key, and gets the first value back from the cluster's backup.
# FLOTILLA is how an operator runs the program where it is installed.
rewinds() {
	local keyspace=$1 moment
	shift
	"$@" keyspace create "$keyspace"
	"$@" etcd put state good --keyspace "$keyspace"
	eventually "$@" keyspace restore "$keyspace" --revision 2 --as "$keyspace-copy"
	moment=$(date -u +%FT%T.%3NZ)
	"$@" etcd put state bad --keyspace "$keyspace"
	eventually "$@" keyspace restore "$keyspace" --at "$moment" --yes
	eventually says '^good$' "$@" etcd get state --keyspace "$keyspace" -o raw
	eventually "$@" backup verify "$keyspace"
} >/dev/null
