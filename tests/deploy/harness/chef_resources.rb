# frozen_string_literal: true

# Evaluates a cookbook's libraries, attributes and default recipe without Chef, and prints the declared resources as
# JSON. Usage: ruby chef_resources.rb COOKBOOK < {"fqdn": ..., "attributes": ..., "data_bags": ...}

require 'chef-utils/mash'
require 'json'

# Records the properties that a resource's block sets.
class Resource
  PROPERTIES = {
    directory: %i[mode recursive],
    dpkg_package: %i[action options source],
    execute: %i[command live_stream not_if only_if],
    file: %i[backup content group mode owner sensitive verify],
    remote_file: %i[checksum mode source],
    service: %i[action restart_command start_command status_command]
  }.freeze

  attr_reader :record

  def initialize(type, name)
    @record = { type: type, name: name }
    PROPERTIES.fetch(type).each do |property|
      define_singleton_method(property) { |*values| @record[property] = values.size == 1 ? values.first : values }
    end
  end
end

# The part of Chef's attribute and recipe languages that the cookbook uses.
class Run
  attr_reader :node, :resources

  def initialize(input)
    @input = input
    @node = ChefUtils::Mash.new('fqdn' => input['fqdn'], 'quorate' => {})
    @resources = []
  end

  alias default node

  def evaluate(path)
    instance_eval(File.read(path), path)
  end

  def data_bag_item(bag, item)
    @input.fetch('data_bags').fetch(bag).fetch(item)
  end

  Resource::PROPERTIES.each_key do |type|
    define_method(type) do |name, &block|
      @resources << Resource.new(type, name).tap { |resource| resource.instance_eval(&block) }.record
    end
  end
end

cookbook = ARGV.fetch(0)
input = JSON.parse($stdin.read)
Dir.glob('libraries/*.rb', base: cookbook).each { |library| require File.join(cookbook, library) }
run = Run.new(input)
run.evaluate(File.join(cookbook, 'attributes/default.rb'))
run.node['quorate'].update(input.fetch('attributes'))
run.evaluate(File.join(cookbook, 'recipes/default.rb'))
puts JSON.generate(run.resources)
