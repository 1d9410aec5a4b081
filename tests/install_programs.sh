#!/usr/bin/env bash
# Installs the programs without which some tests skip: Prometheus, nginx, and a browser.
#
# That takes root on a Debian. Anywhere else, and where it does not work, it says so, and why. It
# never fails, so nothing fails because of it.
set -uo pipefail

missing=()
for program in prometheus chromium nginx; do # Debian's packages have the same names
    command -v "$program" >/dev/null || [ -x "/usr/sbin/$program" ] || missing+=("$program")
done
[ -e /usr/lib/nginx/modules/ngx_stream_module.so ] || missing+=(libnginx-mod-stream)
[ "${#missing[@]}" -gt 0 ] || exit 0

give_up() {
    echo "SKIPPED: tests that need ${missing[*]}: $*"
    exit 0
}
command -v apt-get >/dev/null || give_up "there is no apt-get to install it"
[ "$(id -u)" -eq 0 ] || give_up "only root can install it"

echo "-- installing ${missing[*]}"
log=$(mktemp)
trap 'rm -f "$log"' EXIT
# In runlevel 1, packages do not start their services.
export DEBIAN_FRONTEND=noninteractive RUNLEVEL=1
(timeout 120 apt-get update &&
    timeout 600 apt-get install --yes --no-install-recommends "${missing[@]}") \
    >"$log" 2>&1 </dev/null || give_up "could not be installed: $(tail -n 1 "$log")"
