apiVersion: v2
name: canary
description: Test clients that send messages through a chat, and alert within seconds when delivery fails
type: application
version: 0.8.0
appVersion: 0.8.0
keywords: [chat, monitoring, synthetic]
