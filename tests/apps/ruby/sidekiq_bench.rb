# The load of `cargo xtask bench sidekiq`: adds and processes jobs, and prints their number and the seconds.
# APP_PORT is the port, and APP_SECONDS the time during which jobs are added. The worker process loads this file too.

gem "sidekiq", "~> 6.4"
require "sidekiq"
require "sidekiq/api"

ADDRESS = { url: "redis://127.0.0.1:#{Integer(ENV.fetch("APP_PORT"))}/0" }.freeze
QUEUES = %w[urgent default].freeze
CLIENTS = 5
# The most jobs that wait in a queue. Without a limit, adding would take the time of the worker.
BACKLOG = 500
BATCH = 50

Redis.silence_deprecations = true
Redis.sadd_returns_boolean = true
Sidekiq.configure_client { |config| config.redis = ADDRESS.dup }
Sidekiq.configure_server { |config| config.redis = ADDRESS.dup }

class EmptyJob
  include Sidekiq::Worker

  def perform; end
end

def now = Process.clock_gettime(Process::CLOCK_MONOTONIC)
def backlog = QUEUES.map { |name| Sidekiq::Queue.new(name).size }.max

def add_until(moment)
  added = 0
  while now < moment
    next sleep(0.01) if backlog >= BACKLOG

    BATCH.times { |number| EmptyJob.set(queue: QUEUES[number % QUEUES.size]).perform_async }
    added += BATCH
  end
  added
end

unless Sidekiq.server?
  queues = QUEUES.flat_map { |name| ["--queue", name] }
  worker = spawn("sidekiq", "--require", File.expand_path(__FILE__), *queues, out: File::NULL)
  begin
    until Sidekiq::ProcessSet.new.size == 1
      abort "the worker has ended" if Process.wait(worker, Process::WNOHANG)
      sleep 0.1
    end
    began = now
    added = Array.new(CLIENTS) { Thread.new { add_until(began + Float(ENV.fetch("APP_SECONDS"))) } }.sum(&:value)
    sleep 0.01 until backlog.zero?
    puts "#{added} #{now - began}"
  ensure
    Process.kill("TERM", worker)
    Process.wait(worker)
  end
end
