#!/bin/sh
# It needs a python3 with the libraries of ../requirements.txt. See --help.
PYTHONPATH=$(dirname "$(realpath "$0")")/.. exec python3 -B -P -u -m differential "$@"
