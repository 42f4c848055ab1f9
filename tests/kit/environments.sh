# shellcheck shell=bash
# Sourced by the rigs: puts the kit on PYTHONPATH, and makes Python environments.
root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
environments=${ENVIRONMENTS:-$root/target/libraries}
export PYTHONPATH=$root/tests PYTHONPYCACHEPREFIX=$environments/compiled
if [[ ${CAIRN_BIN:-} = */* ]]; then CAIRN_BIN=$(realpath -s "$CAIRN_BIN"); fi

# The libraries want different versions of redisvl and of Python, so there are several environments.
install() { # NAME PYTHON [REQUIREMENTS]
    local environment=$environments/$1 wanted=${3:-requirements/$1.txt}
    cmp -s "$wanted" "$environment/installed.txt" && return
    "$2" -m venv --clear "$environment"
    "$environment/bin/python" -m pip install -q --disable-pip-version-check --no-deps --no-compile -r "$wanted"
    cp "$wanted" "$environment/installed.txt"
}
