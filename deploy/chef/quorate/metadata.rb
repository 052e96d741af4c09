# frozen_string_literal: true

name 'quorate'
version '0.5.0'
description 'Runs a Quorate member with autopilot and mutual TLS'
maintainer 'The Quorate authors'
license 'Apache-2.0'
chef_version '>= 16'
supports 'debian'
