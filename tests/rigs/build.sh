# Sourced by the rigs whose client is built with plain rustc.

# build_client NAME MAIN SOURCE...: compiles MAIN, and sets `program` to the binary's path.
# Compiling takes longer than a short run, so keep one build for each version of the sources.
build_client() {
    local digest scratch status=0
    digest=$(cat "${@:2}" | sha256sum)
    program=${CARGO_TARGET_DIR:-$(dirname "${BASH_SOURCE[0]}")/../../target}/rigs/$1-${digest:0:16}
    [ ! -x "$program" ] || return 0
    mkdir -p "$(dirname "$program")"
    scratch=$(mktemp -d "$program.XXXXXX")
    rustc --edition 2024 -O "$2" -o "$scratch/client" && mv "$scratch/client" "$program" || status=$?
    rm -rf "$scratch"
    return "$status"
}
