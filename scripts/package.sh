#!/usr/bin/env bash
# Builds packages: scripts/package.sh [tar] [deb] [image]       (default: tar deb)
#   GOOS, GOARCH  the target (default: this machine); deb and image are for Linux
#   VERSION       begins with a digit (default: the commit's tag, else the version in the source with the commit's time and hash)
#   OUT           the directory for the files (default: dist)
#   IMAGE         the image's name (default: flotilla:latest)
#   BINARY        a program to pack instead of building one; for an image it must be static
#   CONTROLLER    likewise for the controller of the Keyspace resource, which only the image has
# Needs GNU tar, dpkg-deb for deb, and docker for image.
set -euo pipefail
umask 022
root=$(cd "$(dirname "$0")/.." && pwd)
os=$(go env GOOS) arch=$(go env GOARCH) out=${OUT:-$root/dist}
# shellcheck source=scripts/lib/links.sh
. "$root/scripts/lib/links.sh"

usage() { sed -n '2,9s/^# //p' "$0"; }
refuse() { echo "package.sh: $*" >&2; exit 2; }
commit() { TZ=UTC git -C "$root" log -1 --date=format-local:%Y%m%d%H%M%S --format="$1" 2>/dev/null; } # fails without git

[ $# -gt 0 ] || set -- tar deb
for kind; do
	case $kind in
	tar) ;;
	deb | image) [ "$os" = linux ] || refuse "$kind is for Linux, not for $os" ;;
	-h | --help) usage; exit ;;
	*) usage >&2; exit 2 ;;
	esac
done
# version names the files, and stamp is what the program reports. dpkg sorts 0.10+TIME.HASH after 0.10 and before 0.10.0.
version=${VERSION:-$(git -C "$root" describe --tags --exact-match --match 'v[0-9]*' 2>/dev/null || true)}
version=${version#v}
stamp=v$version
if [ -z "$version" ]; then
	version=$(sed -n 's/^const Release = "\(.*\)"$/\1/p' "$root/cmd/flotilla/internal/app/version.go")$(commit '+%cd.%h' || true)
	stamp=$version
fi
[[ $version =~ ^[0-9][0-9A-Za-z.+-]*$ ]] || refuse "$version is not a version like 1.2.3"
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(commit %ct || date +%s)}
export SOURCE_DATE_EPOCH

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
name=flotilla-$version-$os-$arch
tree=$work/$name

# describe runs the program on this machine, for its manual and completions.
describe() {
	if "$tree/bin/flotilla" version >/dev/null 2>&1; then
		"$tree/bin/flotilla" "$@"
	else
		GOOS='' GOARCH='' go -C "$root" run ./cmd/flotilla "$@"
	fi
}

# notices DIR TO copies the licences and notices that lie in DIR, if any, to the directory TO.
notices() {
	find -H "$1" -maxdepth 1 -type f ! -name '*.go' \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'copyright*' \
		-o -iname 'notice*' -o -iname 'patents*' -o -iname 'authors*' \) | while read -r file; do
		mkdir -p "$2"
		install -m 0644 "$file" "$2"
	done
}

# licensed DIR succeeds if DIR has a licence, and not only a notice.
licensed() { [ -d "$1" ] && [ -n "$(find "$1" -maxdepth 1 -type f -size +0 \( -iname 'licen[cs]e*' -o -iname 'copying*' \))" ]; }

# licences TO DIR gathers the licences of Go and of each module that the program in DIR links on the target system. They must be in every
# copy. A module's part that came from elsewhere may have its own, so each directory from a linked package up to the module counts.
licences() {
	local goroot module top dir seen='|'
	goroot=$(go -C "$root" env GOROOT)
	[ -f "$goroot/LICENSE" ] || goroot=$goroot/.. # where Homebrew puts it
	notices "$goroot" "$1/go"
	licensed "$1/go" || refuse "this installation of Go has no LICENSE in its GOROOT: use a toolchain as the Go project ships it"
	CGO_ENABLED=0 go -C "$root/$2" list -deps \
		-f '{{if and .Module (not .Module.Main) (ne .Module.Path "flotilla")}}{{.Module.Path}}|{{.Module.Dir}}|{{.Dir}}{{end}}' >"$work/packages"
	while IFS='|' read -r module top dir; do
		[ -n "$top" ] || refuse "module $module is not in the module cache: build without a vendor directory"
		while [[ $dir/ == "$top"/* && $seen != *"|$dir|"* ]]; do
			notices "$dir" "$1/$module${dir#"$top"}"
			[ "$dir" != "$top" ] || licensed "$1/$module" || refuse "module $module has no licence in $top"
			seen+="$dir|"
			dir=${dir%/*}
		done
	done <"$work/packages"
}

# program TO DIR GIVEN builds the program in DIR, unless the file GIVEN is to be packed instead.
program() {
	if [ -n "$3" ]; then
		install -m 0755 "$3" "$1"
	else
		CGO_ENABLED=0 go -C "$root/$2" build -trimpath -ldflags "-s -X main.version=$stamp" -o "$1"
	fi
}

# manual TO copies the README, the docs, and what their links lead to, such as examples and design notes. Those have links of their
# own, so it goes on until a round finds nothing new. Of a linked directory it takes the files, but not the directories below.
manual() (
	local targets paths copied=''
	cd "$root"
	cp -R README.md LICENSE docs "$1"
	rm -f "$1"/docs/*.go
	while targets=$(link_targets "$1") && [ "$targets" != "$copied" ]; do
		IFS=$'\n' read -r -d '' -a paths <<<"$targets" || true # it fails at the end of its input
		find -L "${paths[@]}" -maxdepth 1 -type f | sort -u | tar -chT - | tar -C "$1" -x --no-same-owner || refuse "a link of the manual leads nowhere"
		copied=$targets
	done
)

# stage lays out the files as under /usr or /usr/local.
stage() {
	local share=$tree/share
	mkdir -p "$tree"/bin "$share"/{flotilla,doc/flotilla,man/man1,bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
	licences "$share/doc/flotilla/licenses" cmd/flotilla
	program "$tree/bin/flotilla" cmd/flotilla "${BINARY:-}"
	describe man | gzip -9n >"$share/man/man1/flotilla.1.gz"
	describe completion bash >"$share/bash-completion/completions/flotilla"
	describe completion zsh >"$share/zsh/site-functions/_flotilla"
	describe completion fish >"$share/fish/vendor_completions.d/flotilla.fish"
	manual "$share/doc/flotilla"
	cp "$root"/deploy/{flotilla.yaml,notify-reload.conf,compose.yaml,step-ca.tpl,prometheus/alerts.yaml,grafana/dashboard.json} "$share/flotilla"
	cp -R "$root/deploy/helm" "$share/flotilla"
	if [ "$os" = linux ]; then
		mkdir -p "$tree/lib/systemd/system"
		cp "$root/deploy/flotilla.service" "$tree/lib/systemd/system"
	fi
	chmod -R u=rwX,go=rX "$tree"
}

pack_tar() {
	tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -c "$name" | gzip -n >"$out/$name.tar.gz"
	echo "$out/$name.tar.gz"
}

pack_deb() {
	local deb=$work/deb debarch=${arch/386/i386} debversion=${version//-/\~} # a tilde sorts 1.0-rc1 before 1.0
	local file=$out/flotilla_${debversion}_$debarch.deb
	mkdir -p "$deb"/{DEBIAN,etc/flotilla}
	cp -R "$tree" "$deb/usr"
	mv "$deb/usr/lib" "$deb/lib"
	mv "$deb/usr/share/flotilla/flotilla.yaml" "$deb/etc/flotilla"
	mv "$deb"/usr/share/zsh/{site-functions,vendor-completions}
	cp "$deb"/usr/share/doc/flotilla/{LICENSE,copyright}
	install -m 0755 "$root"/deploy/debian/{postinst,prerm,postrm} "$deb/DEBIAN"
	echo /etc/flotilla/flotilla.yaml >"$deb/DEBIAN/conffiles"
	printf '%s: %s\n' Package flotilla Version "$debversion" Architecture "$debarch" Maintainer "$(commit '%cn <%ce>' || echo flotilla)" \
		Installed-Size "$(du -sk --apparent-size "$deb" | cut -f1)" | cat - "$root/deploy/debian/control" >"$deb/DEBIAN/control"
	dpkg-deb --root-owner-group -Zgzip -z6 --build "$deb" "$file" >/dev/null
	echo "$file"
}

pack_image() {
	mkdir -p "$work"/image/volume/{data,backups,tmp}
	chmod 0700 "$work"/image/volume/{data,backups}
	chmod 1777 "$work/image/volume/tmp"
	cp -R "$tree/bin/flotilla" "$root/LICENSE" "$tree/share/doc/flotilla/licenses" "$root/deploy/Dockerfile" "$work/image"
	program "$work/image/flotilla-controller" deploy/controller "${CONTROLLER:-}"
	licences "$work/image/licenses" deploy/controller
	docker build --quiet --platform "linux/$arch" --tag "${IMAGE:=flotilla:latest}" "$work/image" >/dev/null
	echo "$IMAGE"
}

stage
mkdir -p "$out"
for kind; do "pack_$kind"; done
