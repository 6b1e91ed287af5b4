#!/usr/bin/env bash
# Makes a Debian package of a quorate that is built: packaging/debian.sh BINARY [OUT_DIR]
# Prints the name of the package. It is the same, byte for byte, for the same binary.
set -euo pipefail

die() {
  echo "$*" >&2
  exit 1
}

[ $# = 1 ] || [ $# = 2 ] || die "usage: $0 BINARY [OUT_DIR]"
binary=$(realpath -e -- "$1")
out=$(realpath -e -- "${2:-.}")
here=$(dirname "$(realpath "$0")")
for command in dpkg-deb dpkg-shlibdeps strip; do
  command -v $command >/dev/null || die "$command is missing: apt-get install dpkg-dev binutils"
done

version=$("$binary" --version | sed -n 's/^quorate \([0-9][^ ]*\).*/\1/p')
[ -n "$version" ] || die "$binary --version names no version of quorate"
arch=$(dpkg --print-architecture)

# The date of all files.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(stat -c %Y "$binary")}
export SOURCE_DATE_EPOCH

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/debian/quorate
umask 022

install -D "$binary" "$root/usr/bin/quorate"
strip --strip-unneeded "$root/usr/bin/quorate"
install -D -m 644 "$here/debian/node.toml" "$root/etc/quorate/node.toml"
install -D -m 644 "$here/debian/quorate.service" "$root/usr/lib/systemd/system/quorate.service"

# The binary calls itself by the name of its file.
quorate=$root/usr/bin/quorate
mkdir -p "$root/usr/share/man/man1"
"$quorate" man --dir "$root/usr/share/man/man1" >/dev/null
gzip -9n "$root"/usr/share/man/man1/*
# complete SHELL FILE
complete() {
  mkdir -p "$(dirname "$root/usr/share/$2")"
  "$quorate" completions "$1" >"$root/usr/share/$2"
}
complete bash bash-completion/completions/quorate
complete zsh zsh/vendor-completions/_quorate
complete fish fish/vendor_completions.d/quorate.fish

(cd "$here/../docs" && find . -type f -print0 | xargs -0 -I {} install -D -m 644 {} "$root/usr/share/doc/quorate/{}")
install -m 644 "$here/../LICENSE" "$root/usr/share/doc/quorate/copyright"
gzip -9nc "$here/../CHANGELOG.md" >"$root/usr/share/doc/quorate/CHANGELOG.md.gz"
install -D -m 644 -t "$root/usr/share/quorate/monitoring" "$here"/monitoring/*
maintainer='The developers of Quorate <quorate@localhost>'
gzip -9n >"$root/usr/share/doc/quorate/changelog.gz" <<END
quorate ($version) unstable; urgency=medium

  * Made from $("$binary" --version). What is new: CHANGELOG.md.gz.

 -- $maintainer  $(date -u -R -d "@$SOURCE_DATE_EPOCH")
END

# dpkg-shlibdeps names the packages that have the libraries of the binary. It wants a debian/control, and
# the binary in the tree of a package, which it knows by DEBIAN.
mkdir "$root/DEBIAN"
printf 'Source: quorate\n\nPackage: quorate\nArchitecture: any\n' >"$work/debian/control"
libraries=$(cd "$work" && dpkg-shlibdeps -O "$quorate" | sed -n 's/^shlibs:Depends=//p')
[ -n "$libraries" ] || ! readelf --dynamic "$quorate" | grep -q NEEDED || die "dpkg-shlibdeps names no packages for $binary"

install -m 755 "$here"/debian/{postinst,prerm,postrm} "$root/DEBIAN"
echo /etc/quorate/node.toml >"$root/DEBIAN/conffiles"
(cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$work/md5sums"
mv "$work/md5sums" "$root/DEBIAN/md5sums"
cat >"$root/DEBIAN/control" <<END
Package: quorate
Version: $version
Architecture: $arch
Maintainer: $maintainer
Installed-Size: $(du -sk --apparent-size "$root" | cut -f1)
Depends: ${libraries:+$libraries, }passwd
Section: database
Priority: optional
Description: replicated, linearizable key/value store
 Quorate runs on three or five machines and keeps what it has acknowledged.
 Redis clients can use it.
END

package=$out/quorate_${version}_$arch.deb
# The usual level takes five times as long, and saves a sixth.
dpkg-deb -Zxz -z1 --root-owner-group --build "$root" "$package" >/dev/null
echo "$package"
