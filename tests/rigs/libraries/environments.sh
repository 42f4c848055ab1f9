# shellcheck shell=bash
# The Python environments of this rig and of ../tenants. The caller sets `root`.
environments=${root:?}/target/libraries

# The libraries want different versions of redisvl and of Python, so there are several environments.
install() { # NAME PYTHON [REQUIREMENTS]
    local environment=$environments/$1 wanted=${3:-requirements/$1.txt}
    cmp -s "$wanted" "$environment/installed.txt" && return
    "$2" -m venv --clear "$environment"
    "$environment/bin/python" -m pip install -q --disable-pip-version-check --no-deps --no-compile -r "$wanted"
    cp "$wanted" "$environment/installed.txt"
}
