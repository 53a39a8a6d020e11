# shellcheck shell=bash
# step-ca and its client step, for the scripts and tests that follow docs/renewal.md to source.

# step_programs DIR puts step-ca and step into DIR. It builds the versions that
# integration/stepca/programs/go.mod pins, which downloads them and takes minutes the first time.
# STEP_BIN names a directory with the two programs, to use instead.
step_programs() {
	local module dir
	module=$(dirname "${BASH_SOURCE[0]}")/../../integration/stepca/programs
	mkdir -p "$1" || return
	dir=$(realpath "$1")
	if [ -n "${STEP_BIN:-}" ]; then
		ln -sf "$(realpath "$STEP_BIN/step")" "$(realpath "$STEP_BIN/step-ca")" "$dir"
		return
	fi
	# The tags leave out the key stores and databases that the guide does not use. These versions
	# do not compile with noawskms, nocloudkms or nosshagentkms.
	local stores=noazurekms,nopkcs11,notpmkms,noyubikey
	local databases=nobadgerv1,nobbolt,nomysql,nopgx
	go build -C "$module" -tags "$stores,$databases" -ldflags=-s -o "$dir/" tool
}
