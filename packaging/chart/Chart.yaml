apiVersion: v2
name: quorate
description: A replicated, linearizable key/value store that speaks Redis
type: application
version: 0.1.3
appVersion: 0.1.3
kubeVersion: ">=1.25.0-0"
