# shellcheck shell=bash
# What the scripts in this folder share: running named stages, and getting what a stage needs.
#
# A script lists its stages in `stages`, and defines a function `stage_NAME` for each. The stage `quick-3.14` is the
# call `stage_quick 3.14`. A stage asks for its own tools, so that it can run alone in a clean clone.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec </dev/null
export PIP_DISABLE_PIP_VERSION_CHECK=1
export PIP_COMPILE=0 # compile each module once, when it is first imported
export PIP_UPGRADE_STRATEGY=eager # --upgrade includes indirect dependencies, as it does with uv
export TESTS_NEED_PROGRAMS=1 # see tests/servers.py
export PATH="$PATH:/usr/sbin:/sbin"
unset PYTHONDONTWRITEBYTECODE

version=$(<.python-version) # of Python, for every stage that asks for no other
# shellcheck disable=SC2034 # the other scripts use it
oldest=3.14 # the oldest Python that the package supports
venv=.venv # the virtual environment of $version; that of another Python has its version appended
libraries=(--upgrade) # the options of pip and uv that choose the libraries' versions
stages=()
scratch=$(mktemp -d)
results=$scratch # the folder with each stage's commit, output, times and exit status; see keep_results_in
resume_command=$0
NOT_HERE=77 # the exit status of a stage whose Python or server cannot be had

clean_up() {
  local group
  for group in $(jobs -pr); do kill -- "-$group" 2>/dev/null || true; done
  rm -rf "$scratch"
}
trap clean_up EXIT

# --- What a stage needs

# Prints the path of a Python of version $1 that the system, the path or pyenv has.
installed_python() {
  local candidate
  for candidate in {/usr/bin/,}"python$1" "${PYENV_ROOT:-${HOME:-}/.pyenv}"/versions/"$1".*/bin/python; do
    if "$candidate" -c "import sys, ensurepip; sys.exit('%d.%d' % sys.version_info[:2] != '$1')" 2>/dev/null; then
      "$candidate" -c 'import sys; print(sys.executable)'
      return
    fi
  done
  return 1
}

# Installs the packages $2... of conda-forge into the folder $1, unless that was done before.
conda_forge() {
  [ -e "$1/complete" ] && return
  command -v micromamba >/dev/null || return
  local prefix=$1
  [[ $prefix == /* ]] || prefix=$PWD/$prefix
  rm -rf "$prefix"
  timeout 300 micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "${@:2}" >&2 &&
    touch "$1/complete"
}

# Prints the path of a Python of version $1. A default build from source takes half as long again for the tests, so
# conda-forge's build goes before it. A version such as 3.14t is free-threaded, and comes only from there.
fastest_python() {
  local python
  if [[ $1 == *t ]]; then
    conda_forge ".venv-python-$1" "python-freethreading=${1%t}" pip && echo "$PWD/.venv-python-$1/bin/python"
  elif python=$(installed_python "$1") && "$python" -m sysconfig | grep -e --enable-optimizations >/dev/null; then
    echo "$python"
  elif conda_forge ".venv-python-$1" "python=$1" pip; then
    echo "$PWD/.venv-python-$1/bin/python"
  else
    installed_python "$1"
  fi
}

# Creates the virtual environment $1 anew, with Python $2 and the options $3... A stage that asks for another version
# than the project's ends as "not run" if there is none.
create_venv() {
  local python
  if ! python=$(fastest_python "$2"); then
    echo "Python $2 was not found. Install it, or micromamba to fetch it."
    [ "$2" = "$version" ] || exit "$NOT_HERE"
    exit 1
  fi
  "$python" -m venv --clear "${@:3}" "$1"
}

# Prints the virtual environment of Python $1.
venv_of() {
  if [ "$1" = "$version" ]; then echo "$venv"; else echo "$venv-$1"; fi
}

# Prepares the virtual environment of Python $1, once in each run. One that has another Python is replaced.
need_venv() {
  local folder
  folder=$(venv_of "$1")
  [ -e "$scratch/prepared-$1" ] && return
  if [[ ! -e $folder/bin/pip || $("$folder/bin/python" --version 2>&1) != "Python ${1%t}."* ]]; then
    create_venv "$folder" "$1"
  fi
  # Without these files, make installs each extra again, and so its libraries get the versions of this run.
  rm -f "$folder"/{runtime,http,test,docs,dev}
  if [ "$1" = "$version" ]; then
    # uv installs five times as fast as pip.
    "$venv/bin/python" -m pip install --quiet "${libraries[@]}" uv || true
  fi
  touch "$scratch/prepared-$1"
}

# Installs the extra $1 for Python $2, by default the project's. uv does not read pip's settings, so pip takes over
# where uv fails.
need_extra() {
  local folder
  folder=$(venv_of "${2:-$version}")
  need_venv "$version"
  need_venv "${2:-$version}"
  local target=(--silent "$folder/$1" VENV="$folder")
  make "${target[@]}" PIP="$venv/bin/uv pip install --python $folder/bin/python --quiet ${libraries[*]}" ||
    make "${target[@]}" PIP="$venv/bin/pip --python $folder/bin/python install --quiet ${libraries[*]}"
}

# Creates the virtual environment $1 anew with Python $2, and installs $3... there.
install_into() {
  need_venv "$version"
  create_venv "$1" "$2" --without-pip
  "$venv/bin/uv" pip install --python "$1/bin/python" --quiet "${libraries[@]}" "${@:3}" ||
    "$venv/bin/pip" --python "$1/bin/python" install --quiet "${libraries[@]}" "${@:3}"
}

# Installs the named programs of tests/servers.py, or all of them.
need_programs() {
  need_venv "$version"
  "$venv/bin/python" -m tests.servers "$@"
}

# --- Running stages

say() { printf '\n== [%d:%02d] %s\n' $((SECONDS / 60)) $((SECONDS % 60)) "$*"; }

# Prints the commit of the checkout, with a plus sign if files have been changed since.
current_commit() { git describe --always --abbrev=8 --exclude='*' --dirty=+ 2>/dev/null || echo unknown; }

# Runs a stage up to its first error, and records its result. Never call it in a condition: bash would then ignore the
# stage's errors.
run_stage() {
  local words TIMEFORMAT='%R %U %S' LC_NUMERIC=C
  local passed_tests=$results/$1.passed # see tests/resuming.py
  IFS=- read -ra words <<<"stage_$1"
  if [ -e "$results/$1.commit" ]; then
    print_attempt "$1" >>"$results/$1.earlier"
    cat "$results/$1.log" >>"$results/$1.earlier.log"
  fi
  rm -f "$results/$1.status" # so that an interrupted stage does not count as passed
  current_commit >"$results/$1.commit"
  set +e
  # In this shell, `time` would also count the background stages that end meanwhile.
  (time (set -e; "${words[@]}") 2>&1 | tee "$results/$1.log") 2>"$results/$1.times"
  echo $? >"$results/$1.status"
  set -e
}

status_of() { cat "$results/$1.status" 2>/dev/null || echo 1; }

in_turn() {
  local stage
  for stage in "$@"; do
    say "$stage"
    run_stage "$stage"
  done
}

# Runs stages in turn, in the background. They get only the processor time that the foreground leaves idle, so they must
# not depend on real time.
meanwhile() {
  [ $# -gt 0 ] || return 0
  set -m # a process group of its own, for clean_up
  (
    pid=$(exec sh -c 'echo $PPID')
    chrt --idle --pid 0 "$pid" 2>/dev/null || renice -n 19 -p "$pid" || true
    in_turn "$@"
  ) >"$scratch/$1.meanwhile" 2>&1 &
  set +m
}

# Waits for the stages in the background, and prints their output.
catch_up() {
  wait
  find "$scratch" -maxdepth 1 -name '*.meanwhile' -exec cat {} +
}

# Prints the commit, minutes and result of the last attempt at the stage $1.
print_attempt() {
  local result
  case $(status_of "$1") in
    0) result=passed ;;
    "$NOT_HERE") result="not run: this version cannot be had" ;;
    *) result=FAILED ;;
  esac
  [ -e "$results/$1.status" ] || result=interrupted
  awk -v stage="$1" -v commit="$(<"$results/$1.commit")" -v result="$result" \
    'END { printf "%-14s %-10s %8.1f %10.1f  %s\n", stage, commit, $1 / 60, ($2 + $3) / 60, result }' "$results/$1.times"
}

# Prints every attempt at the given stages, and exits with 1 if the last attempt at one of them failed.
report() {
  local stage failed=()
  say "minutes"
  printf '%-14s %-10s %8s %10s\n' stage commit elapsed processor
  for stage in "$@"; do
    cat "$results/$stage.earlier" 2>/dev/null || true
    print_attempt "$stage"
    case $(status_of "$stage") in
      0 | "$NOT_HERE") ;;
      *) failed+=("$stage") ;;
    esac
  done
  [ ${#failed[@]} -eq 0 ] && return
  for stage in "${failed[@]}"; do
    say "$stage failed; run it again from its start with: $0 $stage"
    tail -n 40 "$results/$stage.log"
  done
  [ "$results" = "$scratch" ] || say "To resume with what has not passed, run: $resume_command"
  exit 1
}

# Handles the command line. Returns only if it is empty, which asks for every stage.
run_named() {
  local word
  for word in "$@"; do
    if [ "$word" = --list ]; then
      printf '%s\n' "${stages[@]}"
      exit
    elif ! printf '%s\n' "${stages[@]}" | grep -Fxe "$word" >/dev/null; then
      echo "usage: $0 [--list] [STAGE...]"$'\n'"stages: ${stages[*]}" >&2
      [ "$word" = --help ] && exit
      exit 2
    fi
  done
  [ $# -eq 0 ] && return
  forget "$@"
  in_turn "$@"
  report "$@"
  exit
}

# --- Resuming

# Keeps the results in the folder $1, where the next run finds them.
keep_results_in() {
  results=$1
  mkdir -p "$results"
}

# Runs a command of a stage, unless it has succeeded in an earlier attempt.
unless_passed() {
  grep -Fqsxe "$*" "$passed_tests-commands" && return
  "$@" && echo "$*" >>"$passed_tests-commands"
}

# Deletes the results of the given stages, so that they run from their start.
forget() {
  local stage
  for stage in "$@"; do
    rm -f "$results/$stage".{commit,status,passed,passed-commands,passed-source,earlier,earlier.log,cpu}
  done
}

# Succeeds if the stage $1 has run on this commit or on an ancestor: a late fix must not outdate hours of checks.
# Results for another version do not count, since they may be left from an unfinished check of the last release.
has_valid_results() {
  local commit
  [ -e "$results/$1.commit" ] || return
  commit=$(tr -d + <"$results/$1.commit")
  git merge-base --is-ancestor "$commit" HEAD 2>/dev/null && git diff --quiet "$commit" HEAD -- ringcast/version.py
}

# Runs each stage that has not passed yet, those named in $@ in the background, and reports on all stages.
resume() {
  local stage foreground=() background=()
  # A check that has ended well is not resumed. Otherwise, the next release would skip every stage.
  if [ -e "$results/complete" ]; then
    forget "${stages[@]}"
    rm "$results/complete"
  fi
  for stage in "${stages[@]}"; do
    if ! has_valid_results "$stage"; then
      forget "$stage"
    fi
    if [ "$(status_of "$stage")" = 0 ]; then
      echo "$stage has passed on $(<"$results/$stage.commit"). To start over, delete $results."
    elif [[ " $* " == *" $stage "* ]]; then
      background+=("$stage")
    else
      foreground+=("$stage")
    fi
  done
  meanwhile "${background[@]}"
  in_turn "${foreground[@]}"
  catch_up
  report "${stages[@]}" | tee "$results/report.txt"
  touch "$results/complete"
}
