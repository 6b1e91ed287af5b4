# For scripts that follow the manual. tests/promises/manual.rs looks for commands of the manual that no script follows.

pages=$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../docs

# page_command PAGE START: the first command of a page that begins so, with $password in place of the dots, and $net as the
# network of the machines.
page_command() {
  local line
  line=$(awk '
    /^ *```/ { fence = !fence; next }
    fence { sub(/^ +/, ""); line = line $0; if (sub(/ *\\$/, " ", line)) next; print line; line = ""; next }
    { while (match($0, /`[^`]+`/)) { print substr($0, RSTART + 1, RLENGTH - 2); $0 = substr($0, RSTART + RLENGTH) } }
  ' "$pages/$1" | awk -v start="$2" 'index($0, start) == 1 && !found { sub(/  +#.*/, ""); print; found = 1 }')
  [ -n "$line" ] || die "docs/$1 has no command that begins with \`$2\`"
  line=${line/QUORATE_PASSWORD=.../QUORATE_PASSWORD=$password}
  printf '%s\n' "${line//10.0.0./$net}"
}
