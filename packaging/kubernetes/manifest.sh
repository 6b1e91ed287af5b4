#!/usr/bin/env bash
# Prints the plain manifest, which is the chart with a Secret of your own:
#   packaging/kubernetes/manifest.sh >packaging/kubernetes.yaml
set -euo pipefail

echo '# Three nodes of Quorate. docs/operate/kubernetes.md tells how to use this file. kubernetes/manifest.sh makes it from the chart.'
helm template quorate "$(dirname "$0")/../chart" --namespace default --kube-version 1.34 --set existingSecret=quorate |
  sed '/^# Source: /d; /^$/d'
